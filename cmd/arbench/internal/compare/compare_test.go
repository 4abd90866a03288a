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

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

var update = flag.Bool("update", false, "rewrite the golden file in testdata")

// machine generates reports with exponentially distributed delays. noise is their mean relative to
// the base time.
type machine struct {
	random *rand.Rand
	noise  float64
}

func newMachine(noise float64) machine {
	return machine{random: rand.New(rand.NewPCG(1, 2)), noise: noise}
}

// largest is the index of the last row of a generated report.
const largest = 2

// run returns an AllReduce report with three sizes. slower scales the times of the largest.
func (m machine) run(slower float64) *bench.Report {
	r := bench.NewReport(bench.Setup{Program: "arbench 1", Transport: "shm", Ranks: 4, Devices: []bench.Device{{Host: "alpha"}}})
	r.StartTime = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	r.Env = nil

	r.Add(m.result(1<<10, 20))
	r.Add(m.result(1<<20, 300))
	r.Add(m.result(64<<20, 15000*slower))
	return r
}

// result returns a row with ten samples of each measurement. micros is the time without noise.
func (m machine) result(size int, micros float64) bench.Result {
	var times bench.Repeats
	for range 10 {
		times.OutOfPlace = append(times.OutOfPlace, m.delayed(micros))
		times.InPlace = append(times.InPlace, m.delayed(micros))
	}

	return bench.Result{
		Size:       size,
		Type:       "float32",
		Op:         "sum",
		Collective: "allreduce",
		Ranks:      4,
		Mode:       bench.Throughput,
		Algorithm:  "direct",
		Repeats:    &times,
	}
}

func (m machine) delayed(micros float64) float64 {
	return micros * (1 + m.noise*m.random.ExpFloat64())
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
	testenv.Long(t)
	for _, noise := range []float64{0, 0.01, 0.3, 3} {
		m := newMachine(noise)
		for range 100 {
			for _, runs := range []int{1, 3} {
				old, new := m.resultSet("old", runs, 1), m.resultSet("new", runs, 1)
				c := compared(t, old, new, Default)
				if c.Slower+c.Faster > 0 {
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
		assert.Equal(t, 2, slow.Slower, "%d runs: %+v", runs, slow.Rows)
		assert.Zero(t, slow.Faster, "%d runs: %+v", runs, slow.Rows)
		assert.Equal(t, Slower, slow.Rows[largest].InPlace.Verdict, "%d runs", runs)
		assert.Equal(t, Slower, slow.Rows[largest].OutOfPlace.Verdict, "%d runs", runs)

		fast := compared(t, m.resultSet("old", runs, 1.5), m.resultSet("new", runs, 1), Default)
		assert.Zero(t, fast.Slower, "%d runs: %+v", runs, fast.Rows)
		assert.Equal(t, 2, fast.Faster, "%d runs: %+v", runs, fast.Rows)
	}
}

func TestThreshold(t *testing.T) {
	m := newMachine(0.001)
	old, new := m.resultSet("old", 1, 1), m.resultSet("new", 1, 1.05)

	c := compared(t, old, new, Default)
	assert.Zero(t, c.Slower, "5%% slowdown reported with the default threshold: %+v", c.Rows[largest])

	c = compared(t, old, new, Options{Threshold: 0.02, Alpha: 0.001})
	assert.Equal(t, 2, c.Slower, "5%% slowdown not reported with a 2%% threshold: %+v", c.Rows[largest])
}

// TestFewSamples checks that a large alpha permits few samples and that the result encodes as JSON.
func TestFewSamples(t *testing.T) {
	few := newMachine(0.1).resultSet("few", 1, 1)
	forEachResult(few.Runs[0], func(x *bench.Result) {
		x.Repeats.OutOfPlace = x.Repeats.OutOfPlace[:4]
		x.Repeats.InPlace = x.Repeats.InPlace[:4]
	})

	c := compared(t, few, few, Options{Threshold: 0.1, Alpha: 0.5})
	require.NoError(t, c.WriteJSON(io.Discard))
	require.LessOrEqual(t, c.Rows[0].InPlace.Old.Low, c.Rows[0].InPlace.Old.Median)
}

// TestIncomparable changes one property of the new report at a time.
func TestIncomparable(t *testing.T) {
	inEveryRow := func(change func(*bench.Result)) func(*bench.Report) {
		return func(r *bench.Report) { forEachResult(r, change) }
	}
	changes := map[string]func(r *bench.Report){
		"collective: allreduce vs. broadcast": inEveryRow(func(x *bench.Result) { x.Collective = "broadcast" }),
		"number of ranks: 4 vs. 8":            inEveryRow(func(x *bench.Result) { x.Ranks = 8 }),
		"type: float32 vs. int8":              inEveryRow(func(x *bench.Result) { x.Type = "int8" }),
		"operator: sum vs. max":               inEveryRow(func(x *bench.Result) { x.Op = "max" }),
		"mode: throughput vs. latency":        inEveryRow(func(x *bench.Result) { x.Mode = bench.Latency }),
		"too few for a significance test":     inEveryRow(func(x *bench.Result) { x.Repeats.InPlace = x.Repeats.InPlace[:3] }),
		"sizes: 1K 1M 64M vs. 1K 1M":          func(r *bench.Report) { r.Results = r.Results[:largest] },

		// Both sum and 64M still occur, but not together.
		"new has no row for allreduce float32 sum 64M": func(r *bench.Report) { r.Results[largest].Op = "max" },
	}

	for want, change := range changes {
		m := newMachine(0.1)
		old, new := m.resultSet("old", 1, 1), m.resultSet("new", 1, 1)
		change(new.Runs[0])

		_, err := Compare(old, new, Default)
		assert.ErrorContains(t, err, want)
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

	c := compared(t, old, new, Default)
	assert.Len(t, c.Rows, 2)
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
	dir := t.TempDir()
	m := newMachine(0.1)
	name := func(n string) string { return filepath.Join(dir, n) }
	write(t, name("a.json"), m.run(1))
	write(t, name("b.json"), m.run(1), m.run(1))

	wantRuns := map[string]int{name("a.json"): 1, name("b.json"): 2, dir: 3}
	for path, runs := range wantRuns {
		s, err := Read(path)
		assert.NoError(t, err, path)
		assert.Len(t, s.Runs, runs, path)
	}
}

// TestUnusable checks that Read rejects each kind of defective report, and names the file.
func TestUnusable(t *testing.T) {
	wrong := int64(3)
	changes := map[string]func(r *bench.Report){
		"not a report from arbench -J": func(r *bench.Report) { r.SchemaVersion = 0 },
		"schema_version is 1":          func(r *bench.Report) { r.SchemaVersion = 1 },
		"report has no results":        func(r *bench.Report) { r.Results = nil },
		"3 wrong elements":             func(r *bench.Report) { r.Add(bench.Result{InPlace: bench.Measurement{NWrong: &wrong}}) },
		"no repeated samples":          func(r *bench.Report) { r.Results[1].Repeats = nil },
		"the run failed: rank 2": func(r *bench.Report) {
			r.End(os.ErrDeadlineExceeded)
			r.Errors[0] = "rank 2"
		},
	}

	for want, change := range changes {
		r := newMachine(0.1).run(1)
		change(r)
		path := filepath.Join(t.TempDir(), "r.json")
		write(t, path, r)

		_, err := Read(path)
		assert.ErrorContains(t, err, want)
		assert.ErrorContains(t, err, path)
	}
}

// TestNoReport checks that Read names a path that holds no report.
func TestNoReport(t *testing.T) {
	textFile := filepath.Join(t.TempDir(), "table.txt")
	require.NoError(t, os.WriteFile(textFile, []byte("# arbench"), 0o644))
	emptyDir := t.TempDir()
	missingFile := filepath.Join(t.TempDir(), "none.json")

	for _, path := range []string{textFile, emptyDir, missingFile} {
		_, err := Read(path)
		assert.ErrorContains(t, err, path)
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
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	assert.Equal(t, string(want), out.String(), "%s differs; run go test -update and review the diff", path)

	for line := range strings.Lines(out.String()) {
		assert.LessOrEqual(t, utf8.RuneCountInString(line), 80+len("\n"), line)
	}
}

func TestNoisyTable(t *testing.T) {
	m := newMachine(0)
	old, new := m.resultSet("old", 1, 1), m.resultSet("new", 1, 1)
	forEachResult(new.Runs[0], func(x *bench.Result) {
		for i := range 3 {
			x.Repeats.InPlace[i] *= 50
		}
	})

	var out strings.Builder
	require.NoError(t, compared(t, old, new, Default).WriteTable(&out))
	assert.Regexp(t, `in-place +20.0 ±  0 % +20.0  noisy  not significant\n`, out.String())
	assert.Equal(t, 1, strings.Count(out.String(), "# noisy:"))
}

func TestJSON(t *testing.T) {
	m := newMachine(0.1)
	c := compared(t, m.resultSet("old", 1, 1), m.resultSet("new", 1, 2), Default)
	var out strings.Builder
	require.NoError(t, c.WriteJSON(&out))

	var doc struct {
		Old, New struct{ Name string }
		Slower   int
		Rows     []struct {
			Size    int
			InPlace Change `json:"in_place"`
		}
	}
	require.NoError(t, json.Unmarshal([]byte(out.String()), &doc))
	assert.Equal(t, "new", doc.New.Name)
	assert.Equal(t, 2, doc.Slower)
	assert.Equal(t, 64<<20, doc.Rows[largest].Size)
	assert.Equal(t, Slower, doc.Rows[largest].InPlace.Verdict)
}
