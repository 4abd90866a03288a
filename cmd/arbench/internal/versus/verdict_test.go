package versus

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

var (
	reduceCase = workload.Case{Operation: "allreduce", Bytes: 1 << 20, Data: workload.Rewritten}
	scanCase   = workload.Case{Operation: "scan", Bytes: 64, Data: workload.Rewritten}
)

// timed returns a contender with one sample of reduceCase per round. A time of 0 is a failed round.
func timed(library string, times ...float64) *contender {
	samples := map[int]workload.Result{}
	for round, t := range times {
		if t > 0 {
			samples[round] = workload.Result{Median: t}
		}
	}
	c := newContender(Command{job: Job{"shm", 2}, library: library, config: "x", cases: []workload.Case{reduceCase}})
	c.samples[reduceCase] = samples
	return c
}

// steady returns a contender that takes the same time in nine rounds.
func steady(library string, t float64) *contender {
	return timed(library, slices.Repeat([]float64{t}, 9)...)
}

// judge compares the first contender with the others.
func judge(job ...*contender) cell { return view{}.compare(job, job[0], reduceCase, 0) }

// TestBimodalMachine uses samples constructed to match a run that was reported as "x1.44 ahead":
// Ringo took 497.4 µs, MPICH 262.1 µs with ratios of 1.44 [0.42–2.06], and Open MPI 410.4 µs with
// 0.85 [0.24–4.72]. No number of such rounds may show a lead.
func TestBimodalMachine(t *testing.T) {
	for _, n := range []int{1, 2, 20} {
		own := timed(ringo, slices.Repeat([]float64{127, 100, 497.4, 520, 560}, n)...)
		mpich := timed("mpich", slices.Repeat([]float64{262.1, 190, 716, 218.4, 700}, n)...)
		openmpi := timed("openmpi", slices.Repeat([]float64{120, 472, 423, 410.4, 134}, n)...)

		c := judge(own, mpich, openmpi)
		assert.NotEqual(t, ahead, c.Verdict)
		assert.Equal(t, []float64{497.4, 410.4, 262.1}, []float64{c.Time, c.Ratios[0].Time, c.Ratios[1].Time})
		assert.InDelta(t, 0.85, c.Ratios[0].Median, 0.005)
		assert.InDelta(t, 1.44, c.Ratios[1].Median, 0.005)
		assert.Equal(t, undecided, judge(own, mpich).Verdict)
	}
}

// TestVerdict compares Ringo with a slower library "a" and one other contender.
func TestVerdict(t *testing.T) {
	own := steady(ringo, 10)
	slow := steady("a", 20)
	cases := map[string]struct {
		other *contender
		want  string
	}{
		"slower peer":       {steady("b", 11), ahead},
		"equal peer":        {steady("b", 10), undecided},
		"faster peer":       {steady("b", 9), behind},
		"other memory kind": {steady(ringo, 1), ahead},
		"five rounds":       {timed("b", 20, 20, 20, 20, 20), undecided},
		"six rounds":        {timed("b", 20, 20, 20, 20, 20, 20), ahead},
		"one outlier":       {timed("b", 5, 20, 20, 20, 20, 20, 20, 20, 20), ahead},
		"two outliers":      {timed("b", 5, 5, 20, 20, 20, 20, 20, 20, 20), undecided},
		"failed library":    {timed("b"), undecided},
		"unusable setting":  {timed("a"), ahead}, // "a" has results in its other configuration
	}
	for name, test := range cases {
		assert.Equal(t, test.want, judge(own, slow, test.other).Verdict, name)
	}
	assert.Equal(t, undecided, judge(own).Verdict, "no peers")
}

// TestPairing checks that ratios use only the rounds in which both libraries have a sample, while the
// peer's time is the median of all its samples.
func TestPairing(t *testing.T) {
	c := judge(timed(ringo, 1, 0, 100, 7), timed("a", 2, 50, 200, 0))
	assert.Equal(t, []ratio{{Peer: "a x", Time: 50, Median: 2, Rounds: 2}}, c.Ratios)
}

func TestSummary(t *testing.T) {
	// Ringo is 8 times as fast in reduceCase and half as fast in scanCase. The barrier has no samples.
	cases := []workload.Case{reduceCase, scanCase, {Operation: "barrier", Data: workload.Rewritten}}
	own := steady(ringo, 10)
	own.cases = cases
	own.samples[scanCase] = own.samples[reduceCase]
	peer := steady("a", 80)
	peer.cases = cases
	peer.samples[scanCase] = steady("a", 5).samples[reduceCase]

	report := markdown(t, &Results{config: Config{Cases: cases}, jobs: [][]*contender{{own, peer}}})
	assert.Contains(t, report, "| shm, 2 ranks, x | - | **2.00** | - | 1 of 2 |")
	assert.Contains(t, report,
		"| shm, 2 ranks | x | rewritten | - | 2 of 3 | **2.00** | 1 (50%) | 0.50–8.00 | 1 / 1 | 9 | ±0% | 0.50 scan:64, 8.00 allreduce:1M |")
	assert.Contains(t, report, "| allreduce | 1M | 8.00▲ |")
	assert.Contains(t, report, "| barrier | - | - |")
	assert.Contains(t, report, "| scan:64 | 10 | 5 | a x | 0.50 | 0.50–0.50 | behind |")
}

func TestIntervalOfGeometricMean(t *testing.T) {
	var cells []cell
	for _, median := range []float64{0.5, 0.5, 0.5, 2, 2, 2} {
		cells = append(cells, cell{Ratios: []ratio{{Median: median}}})
	}

	// The logarithms have a standard error of ln 2 / √5, and Student's t is 2.571.
	s := summarize(cells)
	assert.InDeltaSlice(t, []float64{0.451, 1, 2.219}, []float64{s.Low, s.GeoMean, s.High}, 0.001)
	assert.Zero(t, summarize(cells[1:]).High)
}

func TestNoise(t *testing.T) {
	c := judge(steady(ringo, 1), timed("a", 1.8, 2, 2, 2.2, 20))
	assert.InDelta(t, 0.1, c.Ratios[0].Noise, 1e-9)
}

// TestSelectedCases checks that a selected case is reported, but does not affect the mean.
func TestSelectedCases(t *testing.T) {
	cases := []workload.Case{reduceCase, scanCase}
	own, peer := steady(ringo, 10), steady("a", 20)
	own.cases = cases
	own.samples[scanCase] = steady(ringo, 1).samples[reduceCase]
	peer.cases = cases
	peer.samples[scanCase] = peer.samples[reduceCase]

	r := &Results{config: Config{Cases: cases, Selected: cases[1:]}, jobs: [][]*contender{{own, peer}}}
	assert.InDelta(t, 2, r.tables()[0].Summary.GeoMean, 1e-9)
	assert.Contains(t, markdown(t, r), "| rewritten | - | scan:64 | 1 | 20 | a x | 20.00 |")
}

func TestBaseline(t *testing.T) {
	old := steady("baseline old", 5)
	old.baseline = true
	r := &Results{
		config: Config{Cases: []workload.Case{reduceCase}},
		jobs:   [][]*contender{{steady(ringo, 10), old, steady("a", 20)}},
	}

	report := markdown(t, r)
	assert.Contains(t, report, "| 1 of 1 | **2.00** |", "the baseline must not count as a peer")
	assert.Contains(t, report, "| rewritten | - | 0.50 | 0.50 allreduce:1M |")
}

func markdown(t *testing.T, r *Results) string {
	var b strings.Builder
	require.NoError(t, r.WriteMarkdown(&b))
	return b.String()
}
