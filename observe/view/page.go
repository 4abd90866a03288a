package view

import (
	"context"
	"crypto/sha256"
	_ "embed" // for the bundle
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
)

// The bundle that "make web" builds from directory web.
var (
	//go:embed dist/app.js
	script string
	//go:embed dist/app.css
	style string
)

const pageFormat = `<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy"
 content="default-src 'none'; script-src '%s'; style-src '%s'; connect-src 'self'; img-src data:; base-uri 'none'">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Ringo viewer</title>
<link rel="icon" href="data:,">
<style>%s</style>
<div id="app"></div>
<script id="resources" type="application/json">%s</script>
<script>%s</script>
</html>
`

// A response is the server's answer to the request for a resource, as an exported page stores it.
type response struct {
	Data  []byte `json:"data,omitempty"`
	Error string `json:"error,omitempty"`
}

// writePage writes the page with the given resources. If they are nil, the page asks the server.
func writePage(w io.Writer, resources map[string]response) error {
	data, err := json.Marshal(resources) // escapes "<"
	if err != nil {
		return err
	}

	// The content security policy allows only the script and the style with these hashes.
	hash := func(text string) string {
		sum := sha256.Sum256([]byte(text))
		return "sha256-" + base64.StdEncoding.EncodeToString(sum[:])
	}
	_, err = fmt.Fprintf(w, pageFormat, hash(script), hash(style), style, data, script)
	return err
}

// resource returns the data that the page loads from path.
func (v *Viewer) resource(ctx context.Context, path string) ([]byte, error) {
	kind, rest, _ := strings.Cut(path, "/")
	first, rest, _ := strings.Cut(rest, "/")

	switch kind {
	case "state":
		return json.Marshal(v.state())

	case "plan": // plan/COLLECTIVE/ALGORITHM/RANKS
		algorithm, ranks, _ := strings.Cut(rest, "/")
		return marshal(examplePlan(first, algorithm, number(ranks)))

	case "job": // job/TRACE, for the source that has that trace
		s, _, err := v.find(number(first))
		if err != nil {
			return nil, err
		}
		return json.Marshal(newJobTimeline(s))

	case "timeline", "analysis", "replay", "steps": // KIND/TRACE/SEQ
		return v.collectiveResource(kind, number(first), rest)

	case "explain": // explain/SCHEDULE/JOB
		i := number(first)
		if v.Cluster != nil && i >= 0 && i < len(v.Cluster.Schedules) {
			return marshal(v.Cluster.Explain(ctx, i, rest))
		}
	}
	return nil, fmt.Errorf("unknown resource %q", path)
}

// collectiveResource returns a resource that describes one collective of a trace.
func (v *Viewer) collectiveResource(kind string, traceID int, seqText string) ([]byte, error) {
	seq, err := strconv.ParseUint(seqText, 10, 64)
	if err != nil {
		return nil, err
	}
	_, t, err := v.find(traceID)
	if err != nil {
		return nil, err
	}
	e, err := t.extract(seq)
	if err != nil {
		return nil, err
	}

	switch kind {
	case "timeline":
		return e.encodeTimeline()
	case "analysis":
		return json.Marshal(analyze(e))
	case "replay":
		return marshal(e.plan())
	default:
		return marshal(e.stepTimes())
	}
}

// find returns the trace with the given ID, and its source.
func (v *Viewer) find(id int) (*source, *trace, error) {
	for _, s := range v.allSources() {
		for _, t := range s.Traces {
			if t.ID == id {
				return s, t, nil
			}
		}
	}
	return nil, nil, fmt.Errorf("trace %d is no longer open; reload the page", id)
}

// number parses a decimal number. It returns -1 if text is malformed.
func number(text string) int {
	if n, err := strconv.Atoi(text); err == nil {
		return n
	}
	return -1
}

// marshal encodes the result of a call as JSON, unless the call failed.
func marshal(value any, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	return json.Marshal(value)
}

const maxExported = 64 // collectives per trace

// Export writes the page as one HTML file that needs no server. It has the job timelines, up to 64
// collectives of each trace, around a typical one, with their plans, and the plans of all algorithms for
// four ranks.
func (v *Viewer) Export(ctx context.Context, w io.Writer) error {
	s := v.state()
	s.Runner = nil
	s.Live = false
	for i, original := range s.Sources {
		s.Sources[i] = original.truncated()
	}
	plans, timelines := s.resourcePaths()

	resources := map[string]response{}
	for path := range plans {
		// A plan may be unknown or too large. The page then gives the same reason as with a server.
		if data, err := v.resource(ctx, path); err != nil {
			resources[path] = response{Error: err.Error()}
		} else {
			resources[path] = response{Data: data}
		}
	}
	for _, path := range timelines {
		data, err := v.resource(ctx, path)
		if err != nil {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		resources[path] = response{Data: data}
	}

	encodedState, err := json.Marshal(s)
	if err != nil {
		return err
	}
	resources["state"] = response{Data: encodedState}

	return writePage(w, resources)
}

// resourcePaths returns the paths that an exported page with state s may load.
func (s *state) resourcePaths() (plans map[string]bool, timelines []string) {
	plans = map[string]bool{}
	for _, source := range s.Sources {
		if len(source.Traces) > 0 {
			timelines = append(timelines, fmt.Sprint("job/", source.Traces[0].ID))
		}
		for _, t := range source.Traces {
			for _, c := range t.Collectives {
				timelines = append(timelines,
					fmt.Sprintf("timeline/%d/%d", t.ID, c.Seq),
					fmt.Sprintf("analysis/%d/%d", t.ID, c.Seq))
				plans[fmt.Sprintf("replay/%d/%d", t.ID, c.PlanSeq)] = true
				plans[fmt.Sprintf("steps/%d/%d", t.ID, c.Seq)] = true
			}
		}
	}

	for _, a := range s.Algorithms {
		for _, name := range a.Names {
			plans[fmt.Sprintf("plan/%s/%s/4", a.Collective, name)] = true
		}
	}
	return plans, timelines
}

// truncated returns a copy of s with at most maxExported collectives per trace.
func (s *source) truncated() *source {
	short := *s
	short.Traces = nil
	for _, original := range s.Traces {
		t := *original

		// Center the range on the typical collective, as far as the ends allow.
		centered := t.Typical - maxExported/2
		latest := len(t.Collectives) - maxExported // negative if all of them fit
		first := max(0, min(centered, latest))
		end := min(first+maxExported, len(t.Collectives))
		t.Collectives = t.Collectives[first:end]
		t.Typical -= first
		if total := len(original.Collectives); total > maxExported {
			const format = "This export has the stages of only %d of this group's %d collectives, from #%d to #%d. " +
				"To see the others, run the view command without --export."
			note := fmt.Sprintf(format, maxExported, total, t.Collectives[0].Seq, t.Collectives[maxExported-1].Seq)
			t.Omitted = append(slices.Clip(t.Omitted), note)
		}
		short.Traces = append(short.Traces, &t)
	}
	return &short
}
