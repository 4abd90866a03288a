package compare

import (
	"encoding/json"
	"flag"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/bench"
)

var update = flag.Bool("update", false, "rewrite the golden file in testdata")

// machine generates reports with exponentially distributed delays. noise is their mean relative to
// the base time.
type machine struct {
	*rand.Rand
	noise float64
}

func newMachine(noise float64) machine { return machine{rand.New(rand.NewPCG(1, 2)), noise} }

// run returns an AllReduce report with three sizes. slower scales the times of the largest.
func (m machine) run(slower float64) *bench.Report {
	r := bench.NewReport(bench.Setup{Program: "arbench 1", Transport: "shm", Ranks: 4, Devices: []bench.Device{{Host: "alpha"}}})
	r.StartTime, r.Env = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC), nil
	for i, size := range []int{1 << 10, 1 << 20, 64 << 20} {
		times := bench.Repeats{}
		for range 10 {
			micros := []float64{20, 300, 15000}[i]
			if i == 2 {
				micros *= slower
			}
			times.OutOfPlace = append(times.OutOfPlace, micros*(1+m.noise*m.ExpFloat64()))
			times.InPlace = append(times.InPlace, micros*(1+m.noise*m.ExpFloat64()))
		}
		r.Add(bench.Result{Size: size, Type: "float32", Op: "sum", Collective: "allreduce",
			Ranks: 4, Mode: bench.Throughput, Algorithm: "direct", Repeats: &times})
	}
	return r
}

func (m machine) resultSet(name string, runs int, slower float64) ResultSet {
	s := ResultSet{Name: name}
	for range runs {
		s.Runs = append(s.Runs, m.run(slower))
	}
	return s
}

func compared(t *testing.T, old, new ResultSet, o Options) *Comparison {
	t.Helper()
	c, err := Compare(old, new, o)
	require.NoError(t, err)
	return c
}

// TestNothingChanged checks that noise alone causes no false positives.
func TestNothingChanged(t *testing.T) {
	for _, noise := range []float64{0, 0.01, 0.3, 3} {
		m := newMachine(noise)
		for range 100 {
			for _, runs := range []int{1, 3} {
				if c := compared(t, m.resultSet("old", runs, 1), m.resultSet("new", runs, 1), Default); c.Slower+c.Faster > 0 {
					t.Errorf("noise %v, %d runs: %+v", noise, runs, c.Rows)
				}
			}
		}
	}
}

func TestSlowerAndFaster(t *testing.T) {
	m := newMachine(0.1)
	for _, runs := range []int{1, 2, 5, 20} {
		slow := compared(t, m.resultSet("old", runs, 1), m.resultSet("new", runs, 1.5), Default)
		if slow.Slower != 2 || slow.Faster != 0 || slow.Rows[2].InPlace.Verdict != Slower ||
			slow.Rows[2].OutOfPlace.Verdict != Slower {
			t.Errorf("%d runs, slower by half: %+v", runs, slow.Rows)
		}
		fast := compared(t, m.resultSet("old", runs, 1.5), m.resultSet("new", runs, 1), Default)
		if fast.Slower != 0 || fast.Faster != 2 {
			t.Errorf("%d runs, faster by a third: %+v", runs, fast.Rows)
		}
	}
}

func TestThreshold(t *testing.T) {
	m := newMachine(0.001)
	old, new := m.resultSet("old", 1, 1), m.resultSet("new", 1, 1.05)
	if c := compared(t, old, new, Default); c.Slower != 0 {
		t.Errorf("5%% slowdown reported with the default threshold: %+v", c.Rows[2])
	}
	if c := compared(t, old, new, Options{Threshold: 0.02, Alpha: 0.001}); c.Slower != 2 {
		t.Errorf("5%% slowdown not reported with a 2%% threshold: %+v", c.Rows[2])
	}
}

// TestFewSamples checks that a large alpha permits few samples and that the result encodes as JSON.
func TestFewSamples(t *testing.T) {
	few := newMachine(0.1).resultSet("few", 1, 1)
	forEachResult(few.Runs[0], func(x *bench.Result) {
		x.Repeats.OutOfPlace, x.Repeats.InPlace = x.Repeats.OutOfPlace[:4], x.Repeats.InPlace[:4]
	})
	c := compared(t, few, few, Options{Threshold: 0.1, Alpha: 0.5})
	require.NoError(t, c.WriteJSON(io.Discard))
	require.LessOrEqual(t, c.Rows[0].InPlace.Old.Low, c.Rows[0].InPlace.Old.Median)
}

// TestIncomparable changes one property of the new report at a time.
func TestIncomparable(t *testing.T) {
	for want, change := range map[string]func(r *bench.Report){
		"collective: allreduce vs. broadcast": func(r *bench.Report) { forEachResult(r, func(x *bench.Result) { x.Collective = "broadcast" }) },
		"number of ranks: 4 vs. 8":            func(r *bench.Report) { forEachResult(r, func(x *bench.Result) { x.Ranks = 8 }) },
		"type: float32 vs. int8":              func(r *bench.Report) { forEachResult(r, func(x *bench.Result) { x.Type = "int8" }) },
		"operator: sum vs. max":               func(r *bench.Report) { forEachResult(r, func(x *bench.Result) { x.Op = "max" }) },
		"mode: throughput vs. latency":        func(r *bench.Report) { forEachResult(r, func(x *bench.Result) { x.Mode = bench.Latency }) },
		"sizes: 1K 1M 64M vs. 1K 1M":          func(r *bench.Report) { r.Results = r.Results[:2] },
		"too few for a significance test": func(r *bench.Report) {
			forEachResult(r, func(x *bench.Result) { x.Repeats.InPlace = x.Repeats.InPlace[:3] })
		},
		"new has no row for allreduce float32 sum 64M": func(r *bench.Report) {
			r.Results = append(r.Results[:2],
				bench.Result{Size: 64 << 20, Collective: "allreduce", Type: "float32",
					Op: "max", Ranks: 4, Mode: bench.Throughput, Repeats: r.Results[2].Repeats})
		},
	} {
		m := newMachine(0.1)
		old, new := m.resultSet("old", 1, 1), m.resultSet("new", 1, 1)
		change(new.Runs[0])
		if _, err := Compare(old, new, Default); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v; want %q", err, want)
		}
	}
}

func forEachResult(r *bench.Report, f func(*bench.Result)) {
	for i := range r.Results {
		f(&r.Results[i])
	}
}

// TestMoreSizes checks that rows present only in the new report are ignored.
func TestMoreSizes(t *testing.T) {
	m := newMachine(0.1)
	old, new := m.resultSet("old", 1, 1), m.resultSet("new", 1, 1)
	old.Runs[0].Results = old.Runs[0].Results[1:]
	if c := compared(t, old, new, Default); len(c.Rows) != 2 {
		t.Errorf("got rows %+v, want 2", c.Rows)
	}
}

func write(t *testing.T, path string, reports ...*bench.Report) {
	t.Helper()
	f, err := os.Create(path)
	require.NoError(t, err)
	defer f.Close()
	for _, r := range reports {
		require.NoError(t, bench.WriteJSON(f, r))
	}
}

func TestRead(t *testing.T) {
	dir, m := t.TempDir(), newMachine(0.1)
	name := func(n string) string { return filepath.Join(dir, n) }
	write(t, name("a.json"), m.run(1))
	write(t, name("b.json"), m.run(1), m.run(1))
	for path, runs := range map[string]int{name("a.json"): 1, name("b.json"): 2, dir: 3} {
		if s, err := Read(path); err != nil || len(s.Runs) != runs {
			t.Errorf("%s: %d runs, %v; want %d", path, len(s.Runs), err, runs)
		}
	}
}

func TestUnusable(t *testing.T) {
	wrong := int64(3)
	for want, change := range map[string]func(r *bench.Report){
		"not a report from arbench -J": func(r *bench.Report) { r.SchemaVersion = 0 },
		"schema_version is 1":          func(r *bench.Report) { r.SchemaVersion = 1 },
		"the run failed: rank 2":       func(r *bench.Report) { r.End(os.ErrDeadlineExceeded); r.Errors[0] = "rank 2" },
		"report has no results":        func(r *bench.Report) { r.Results = nil },
		"3 wrong elements":             func(r *bench.Report) { r.Add(bench.Result{InPlace: bench.Measurement{NWrong: &wrong}}) },
		"no repeated samples":          func(r *bench.Report) { r.Results[1].Repeats = nil },
	} {
		r := newMachine(0.1).run(1)
		change(r)
		path := filepath.Join(t.TempDir(), "r.json")
		write(t, path, r)
		if _, err := Read(path); err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), path) {
			t.Errorf("%v; want %q", err, want)
		}
	}
	text := filepath.Join(t.TempDir(), "table.txt")
	require.NoError(t, os.WriteFile(text, []byte("# arbench"), 0o644))
	for _, path := range []string{text, t.TempDir(), filepath.Join(t.TempDir(), "none.json")} {
		if _, err := Read(path); err == nil || !strings.Contains(err.Error(), path) {
			t.Errorf("%s: %v, want an error that names the file", path, err)
		}
	}
}

func TestTable(t *testing.T) {
	m := newMachine(0.1)
	old, new := m.resultSet("old.json", 1, 1), m.resultSet("new.json", 1, 1.5)
	new.Runs[0].Config.Transport = "tcp"
	c := compared(t, old, new, Default)
	var out strings.Builder
	require.NoError(t, c.WriteTable(&out))
	path := filepath.Join("testdata", "table.txt")
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(out.String()), 0o644))
	}
	if want, err := os.ReadFile(path); err != nil || string(want) != out.String() {
		t.Errorf("%s differs (run go test -update and review the diff): %v\n%s", path, err, out.String())
	}
	for line := range strings.Lines(out.String()) {
		if utf8.RuneCountInString(line) > 81 {
			t.Errorf("too wide: %s", line)
		}
	}
}

func TestJSON(t *testing.T) {
	m := newMachine(0.1)
	var out strings.Builder
	require.NoError(t, compared(t, m.resultSet("old", 1, 1), m.resultSet("new", 1, 2), Default).WriteJSON(&out))
	var doc struct {
		Old, New struct{ Name string }
		Slower   int
		Rows     []struct {
			Size    int
			InPlace Change `json:"in_place"`
		}
	}
	require.NoError(t, json.Unmarshal([]byte(out.String()), &doc))
	if doc.New.Name != "new" || doc.Slower != 2 || doc.Rows[2].Size != 64<<20 || doc.Rows[2].InPlace.Verdict != Slower {
		t.Errorf("unexpected comparison %+v in\n%s", doc, out.String())
	}
}
