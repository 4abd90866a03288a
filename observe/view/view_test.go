package view

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/storedtest"
	"github.com/ringo-ccl/ringo/observe"
)

// ringTrace returns a collective in which each rank repeatedly sends, receives and reduces. Links take
// 100 ns and reductions 10 ns, except that the slow resource takes 10 µs.
func ringTrace(ranks, steps int, slow resource) []*observe.Record {
	cost := func(from, to int, normal observe.Time) observe.Time {
		if slow == (resource{int32(from), int32(to)}) {
			return 10_000
		}
		return normal
	}

	ring := &observe.Plan{Collective: "allreduce", Name: "ring"}
	records := make([]*observe.Record, ranks)
	for rank := range records {
		records[rank] = &observe.Record{
			Group:      observe.Group{ID: "1", Name: "world", Rank: rank, LaunchRank: rank, Size: ranks, Host: fmt.Sprint("host", rank)},
			Operations: []observe.Operation{{Name: "allreduce", Algorithm: "ring", Plan: ring, Seq: 1, Start: 1, End: 1}},
		}
	}

	// The end of a rank's operation serves as its clock, which add advances.
	add := func(r *observe.Record, step int, stage observe.Stage, peer int, end observe.Time) {
		now := &r.Operations[0].End
		r.Spans = append(r.Spans, observe.Span{Seq: 1, Stage: stage, Peer: peer, Index: step, Bytes: 1 << 18, Start: *now, End: end})
		*now = end
	}

	sent := make([]observe.Time, ranks)
	for step := range steps {
		for rank, r := range records {
			sent[rank] = r.Operations[0].End
		}
		for rank, r := range records {
			next, previous := (rank+1)%ranks, (rank+ranks-1)%ranks
			posted := sent[rank] + 1
			arrived := max(posted, sent[previous]) + cost(previous, rank, 100)

			add(r, step, observe.Sending, next, posted)
			add(r, step, observe.Receiving, previous, arrived)
			add(r, step, observe.Reducing, -1, arrived+cost(rank, rank, 10))
		}
	}
	return records
}

func encode(t testing.TB, records []*observe.Record) []byte {
	var b bytes.Buffer
	require.NoError(t, observe.Write(&b, records...))
	return b.Bytes()
}

// excerptOf returns collective seq of the only group in records.
func excerptOf(t *testing.T, records []*observe.Record, seq uint64) *excerpt {
	e, err := newTraces(records)[0].extract(seq)
	require.NoError(t, err)
	return e
}

func TestAnalysisFindsBottleneck(t *testing.T) {
	for rank := range int32(4) {
		for _, slow := range []resource{{rank, rank}, {rank, (rank + 1) % 4}} {
			e := excerptOf(t, ringTrace(4, 6, slow), 1)
			gains := analyze(e).Gains
			assert.Equal(t, slow, gains[0].resource)
			assert.InEpsilon(t, 6*(10_000-10_000/speedup), gains[0].Saved, 1e-3, "the saving in each of the 6 steps")

			g := newGraph(e)
			assert.EqualValues(t, g[len(g)-1].at, g.replay(resource{-1, -1}, make([]float64, len(g))), "unchanged replay")
		}
	}
}

// call sends a request to the viewer at url, and returns the status and the body of the response.
func call(ctx context.Context, url, route string, edit func(*http.Request)) (int, []byte, error) {
	method, path, _ := strings.Cut(route, " ")
	req, err := http.NewRequestWithContext(ctx, method, strings.Replace(url, "/?", path+"?", 1), http.NoBody)
	if err != nil {
		return 0, nil, err
	}
	edit(req)

	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return resp.StatusCode, body, err
}

func TestAuthorization(t *testing.T) {
	s, err := new(Viewer).Listen(0)
	require.NoError(t, err)
	defer func() { assert.NoError(t, s.Close()) }()

	// Only the tunnel is allowed.
	for _, route := range []string{
		"GET /", "GET /api/state", "GET /api/export", "POST /api/run", "POST /api/open/x", "POST /api/records", "POST /api/snapshot",
	} {
		for name, edit := range map[string]func(*http.Request){
			"tunnel":       func(r *http.Request) { r.Host = "localhost:1" },
			"no token":     func(r *http.Request) { r.URL.RawQuery = "" },
			"wrong token":  func(r *http.Request) { r.URL.RawQuery += "x" },
			"rebound name": func(r *http.Request) { r.Host = "localhost.example.com" },
			"other port":   func(r *http.Request) { r.Header.Set("Origin", "http://127.0.0.1:1") },
			"null origin":  func(r *http.Request) { r.Header.Set("Origin", "null") },
		} {
			status, _, err := call(t.Context(), s.URL, route, edit)
			require.NoError(t, err)
			if name == "tunnel" {
				assert.NotEqual(t, http.StatusForbidden, status, "%s, %s", route, name)
			} else {
				assert.Equal(t, http.StatusForbidden, status, "%s, %s", route, name)
			}
		}
	}
}

func TestRunLimits(t *testing.T) {
	v := Viewer{Runner: &Runner{
		Algorithms:  []string{"ring"},
		Types:       []string{"int8"},
		Transports:  []string{"tcp", "verbs"},
		Unavailable: map[string][]string{"verbs": {"ring"}},
	}}
	tests := map[string]func(*RunRequest){
		"unknown collective": func(r *RunRequest) { r.Collective = "all" },
		"unknown algorithm":  func(r *RunRequest) { r.Algorithm = "--csv=x" },
		"one of [ring]":      func(r *RunRequest) { r.Collective, r.Algorithm = "allgather", "bruck" },
		"unknown type":       func(r *RunRequest) { r.Type = "all" },
		"unknown transport":  func(r *RunRequest) { r.Transport = "9" },
		"cannot run on":      func(r *RunRequest) { r.Transport = "verbs" },
		"0 ranks":            func(r *RunRequest) { r.Ranks = 0 },
		"65 ranks":           func(r *RunRequest) { r.Ranks = 65 },
		"-1 bytes":           func(r *RunRequest) { r.Bytes = -1 },
		"to 16 MiB":          func(r *RunRequest) { r.Ranks, r.Bytes = 64, 17<<20 },
	}

	for want, invalidate := range tests {
		req := RunRequest{Collective: "allreduce", Algorithm: "ring", Ranks: 2, Bytes: 1024, Type: "int8", Transport: "tcp"}
		invalidate(&req)
		assert.ErrorContains(t, v.Run(t.Context(), req, nil), want)
	}
}

// TestExportKeepsErrors checks the resources that Step loads for a collective without a plan.
func TestExportKeepsErrors(t *testing.T) {
	records := ringTrace(2, 1, resource{})
	for _, r := range records {
		r.Operations[0].Plan = nil
	}
	var v Viewer
	v.AddRecords("job", records)

	var page strings.Builder
	require.NoError(t, v.Export(t.Context(), &page))
	for _, path := range []string{"replay/1/1", "steps/1/1"} {
		_, err := v.resource(t.Context(), path)
		require.Error(t, err)
		want := fmt.Sprintf(`%q:{"error":%q}`, path, err)
		assert.True(t, strings.Contains(page.String(), want), "the page lacks %s", want)
	}
}

func TestErrorsHaveNoGoTypes(t *testing.T) {
	for _, test := range []struct{ name, text, want string }{
		{"a.json", `[1, 2]`, "neither a trace (record 1: found an array, want an object) " +
			"nor benchmark results (found an array, want an object)"},
		{"a.ringo.json", `[]`, "found an array, want an object"},
		{"a.json", `true`, "found a boolean, want an object"},
		{"a.json", `{"group": {"rank": "0"}}`, `key "rank" has a string, want a number`},
		{"a.json", `{"group": {"rank": 0.5}}`, `key "rank" has the number 0.5, which is out of range or not an integer`},
		{"a.json", `{"spans": []}`, `key "spans" has an array, want a string`},
		{"a.json", `{"results": {}}`, `key "results" has an object, want an array`},
	} {
		err := new(Viewer).Open(storedtest.TempFile(t, test.name, []byte(test.text)))
		require.ErrorContains(t, err, test.want)
		assert.NotContains(t, err.Error(), "unmarshal")
	}
}

func FuzzOpen(f *testing.F) {
	results, err := os.ReadFile("testdata/vs.json")
	require.NoError(f, err)
	f.Add(results)
	f.Add([]byte(`{"group":{"id":"a","size":1},"operations":[{"name":"scan","seq":9223372036854775808,"start":1,"end":2}]}`))
	f.Add([]byte(`{"schema_version":2,"results":[{"size":8,"in_place":{"time":1,"bus_bw":null}}],"errors":["x"]}`))
	f.Add(encode(f, ringTrace(2, 2, resource{})))
	f.Add(encode(f, ringTrace(3, 2, resource{})[1:]))
	f.Add(encode(f, hungGrid()))

	f.Fuzz(func(t *testing.T, data []byte) {
		var v Viewer
		if v.addFile("file", data) == nil {
			require.NoError(t, v.Export(t.Context(), io.Discard))
		}
	})
}

var save = flag.String("save", "", "write the trace of BenchmarkOpen to this file")

// BenchmarkOpen opens one collective with a million spans on 64 ranks.
func BenchmarkOpen(b *testing.B) {
	const ranks, spansPerStep = 64, 3
	steps := 1_000_000/(ranks*spansPerStep) + 1
	data := encode(b, ringTrace(ranks, steps, resource{5, 6}))
	if *save != "" {
		require.NoError(b, os.WriteFile(*save, data, 0o600))
	}

	for b.Loop() {
		var v Viewer
		require.NoError(b, v.addFile("file", data))
		_, err := v.resource(b.Context(), "timeline/1/1")
		require.NoError(b, err)
	}
}
