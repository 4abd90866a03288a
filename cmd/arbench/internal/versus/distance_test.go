package versus

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

// spread returns n samples whose round trips are within 30% of center.
func spread(n int, center float64) []workload.Result {
	var samples []workload.Result
	for i := range n {
		trip := center * (0.7 + 0.6*float64(i)/float64(n))
		samples = append(samples, workload.Result{Before: trip, After: trip})
	}
	return samples
}

func TestFindDistances(t *testing.T) {
	cases := map[string]struct {
		samples []workload.Result
		want    []float64
	}{
		"no round trips":      {make([]workload.Result, 9), nil},
		"only near":           {spread(1000, 100), []float64{100}},
		"only far":            {spread(1000, 400), []float64{400}},
		"equally frequent":    {slices.Concat(spread(500, 100), spread(500, 400)), []float64{100, 400}},
		"far is rare":         {slices.Concat(spread(990, 100), spread(10, 400)), []float64{100, 400}},
		"near is rare":        {slices.Concat(spread(10, 100), spread(990, 400)), []float64{100, 400}},
		"a much faster CPU":   {slices.Concat(spread(700, 20), spread(300, 80)), []float64{20, 80}},
		"two outliers":        {slices.Concat(spread(100, 100), spread(2, 4000)), []float64{100}},
		"interrupted samples": {slices.Concat(spread(100, 100), slices.Repeat([]workload.Result{{Before: 900, After: 100}}, 20)), []float64{100}},
	}
	for name, test := range cases {
		found := findDistances(test.samples)
		require.Len(t, found, len(test.want), name)
		for i, d := range found {
			assert.InEpsilon(t, test.want[i], d.RoundTrip, 0.1, name)
		}
	}
}

// moving returns a contender with the given samples of reduceCase, one per round.
func moving(library string, samples ...workload.Result) *contender {
	c := timed(library)
	c.measuresDistance = true
	for round, sample := range samples {
		c.samples[reduceCase][round] = sample
	}
	return c
}

func nearSample(us float64) workload.Result {
	return workload.Result{Median: us, Before: 100, After: 100}
}

func farSample(us float64) workload.Result {
	return workload.Result{Median: us, Before: 400, After: 400}
}

func resultsOf(job ...*contender) *Results {
	return &Results{config: Config{Cases: []workload.Case{reduceCase}}, jobs: [][]*contender{job}}
}

// TestDistancesAreSeparate checks that a ratio uses only rounds in which both libraries were at its
// distance throughout.
func TestDistancesAreSeparate(t *testing.T) {
	changing := workload.Result{Median: 1, Before: 100, After: 400}
	r := resultsOf(
		moving(ringo, nearSample(10), farSample(40), nearSample(10), changing, farSample(40)),
		moving("a", nearSample(20), farSample(20), farSample(20), nearSample(20), changing))

	tables := r.tables()
	require.Len(t, tables, 2)
	assert.Equal(t, []ratio{{Peer: "a x", Time: 20, Median: 2, Rounds: 1}}, tables[0].Cells[0].Ratios)
	assert.Equal(t, []ratio{{Peer: "a x", Time: 20, Median: 0.5, Rounds: 1}}, tables[1].Cells[0].Ratios)

	report := markdown(t, r)
	assert.Contains(t, report, "near (round trip 100 ns) in 40.0% of the samples, and far (400 ns) in 40.0%; 20.0% of")
	assert.Contains(t, report, "| shared cache | **2.00** | - | 0 of 1 |")
	assert.Contains(t, report, "| separate caches | **0.50** | - | 1 of 1 |")
}

// TestAbsentPeerIsNoWin checks that Ringo gets no ratio at a distance at which the fastest peer was not
// measured.
func TestAbsentPeerIsNoWin(t *testing.T) {
	tables := resultsOf(
		moving(ringo, nearSample(10), farSample(10), farSample(10)),
		moving("slow", nearSample(20), farSample(20), farSample(20)),
		moving("fast", nearSample(5), nearSample(5), nearSample(5)),
		moving("broken"),
	).tables()

	assert.InDelta(t, 0.5, tables[0].Summary.GeoMean, 1e-9)
	assert.Zero(t, tables[1].Summary.Compared)
}

func TestSingleDistanceIsStated(t *testing.T) {
	report := markdown(t, resultsOf(moving(ringo, farSample(10)), moving("a", farSample(20))))
	assert.Contains(t, report, "**only one occurred**, with a round trip of 400 ns")
	assert.Contains(t, report, "| rewritten | single | 1 of 1 | **2.00** |")
}
