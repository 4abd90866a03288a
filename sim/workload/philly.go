package workload

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/ringo-ccl/ringo/sim"
)

// philly is a common CSV extract of Microsoft's Philly trace.
var philly = format{
	name:     "philly",
	history:  true,
	required: []string{"timestamp", "duration", "num_gpus"},
	job: func(r *record) sim.Job {
		r.require("duration", "num_gpus")
		return sim.Job{
			GPUs:     r.integer("num_gpus"),
			Submit:   r.instant("timestamp"),
			Duration: r.seconds("duration"),
			User:     r.name("cluster"),
		}
	},
}

// phillyJSON is the format of cluster_job_log in https://github.com/msr-fiddle/philly-traces.
var phillyJSON = format{
	name:    "philly-json",
	history: true,
	detect:  startsJSON,
	read:    readPhilly,
}

func startsJSON(line string) bool {
	line = strings.TrimSpace(line)
	return strings.HasPrefix(line, "[") || strings.HasPrefix(line, "{")
}

// phillyEntry is one job of cluster_job_log.
type phillyEntry struct {
	JobID, User string
	Submitted   string `json:"submitted_time"`
	Attempts    []struct {
		Start  string                    `json:"start_time"`
		End    string                    `json:"end_time"`
		Detail []struct{ GPUs []string } // one element per node
	}
}

// phillyColumns presents the times of one attempt as a row, so that a record can parse them.
var phillyColumns = map[string]int{"submitted_time": 0, "start_time": 1, "end_time": 2}

// job returns a job that runs for as long as all complete attempts together, with the resources and
// the wait of the first. If no attempt is complete, the last one gives the reason to skip the job.
func (e *phillyEntry) job(r *record) sim.Job {
	r.values = []string{e.Submitted, "", ""}
	r.require("submitted_time")

	var j sim.Job
	var firstWait *sim.Time
	skipped := neverRan
	for _, a := range e.Attempts {
		// r parses each attempt as a row of its own, but keeps the first error.
		r.values = []string{e.Submitted, a.Start, a.End}
		r.skipped = ""
		attempt := r.timed("submitted_time", "start_time", "end_time")

		switch {
		case r.skipped != "":
			skipped = r.skipped
			r.adjusted = "attempts without a valid start and end are left out"
		case j.Duration == 0: // the first complete attempt
			j = attempt
			j.Name = e.JobID
			j.User = e.User
			j.Nodes = len(a.Detail)
			for _, node := range a.Detail {
				j.GPUs += len(node.GPUs)
			}
			firstWait = r.wait
		default:
			total := j.Duration + attempt.Duration
			j.Duration = r.toTime("end_time", total.Seconds())
		}
	}

	// From here on, r describes the whole job.
	if j.Duration == 0 {
		r.skipped = skipped
		return sim.Job{}
	}
	r.skipped = ""
	r.wait = firstWait
	return j
}

// readPhilly reads an array or a sequence of entries. Errors name the line on which an entry starts.
func readPhilly(text []byte, t *Trace) error {
	decoder := json.NewDecoder(bytes.NewReader(text))
	lines := lineCounter{text: text}

	wantTrailer := ""
	if isArray := bytes.HasPrefix(bytes.TrimSpace(text), []byte("[")); isArray {
		_, _ = decoder.Token() // the opening bracket
		wantTrailer = "]"
	}

	for decoder.More() {
		r := record{columns: phillyColumns, line: lines.lineOfNextValue(decoder)}
		var e phillyEntry
		r.err = decoder.Decode(&e)
		if r.err == nil {
			t.add(&r, e.job(&r))
		}
		if r.err != nil {
			return fmt.Errorf("line %d: Philly job: %w", r.line, r.err)
		}
	}

	trailer := bytes.TrimSpace(text[decoder.InputOffset():])
	if string(trailer) != wantTrailer {
		return fmt.Errorf("line %d: the list of jobs is truncated or followed by other text", lines.lineOfNextValue(decoder))
	}
	return nil
}

// lineCounter finds the line numbers of successive JSON values in one pass over the text.
type lineCounter struct {
	text     []byte
	counted  int // offset up to which newlines were counted
	newlines int
}

// lineOfNextValue returns the line on which the next value of a decoder of c.text starts.
func (c *lineCounter) lineOfNextValue(decoder *json.Decoder) int {
	rest := bytes.TrimLeft(c.text[decoder.InputOffset():], ", \t\r\n")
	start := len(c.text) - len(rest)

	c.newlines += bytes.Count(c.text[c.counted:start], []byte("\n"))
	c.counted = start
	return c.newlines + 1
}
