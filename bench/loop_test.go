package bench

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestBudget checks that the budget reduces the iteration count, but not below minIterations.
func TestBudget(t *testing.T) {
	testenv.Long(t)
	const ranks = 3
	for budget, want := range map[time.Duration]int{time.Nanosecond: minIterations, time.Hour: 40} {
		for _, mode := range []Mode{Throughput, Latency} {
			c := fullConfig()
			c.Types = []reduce.Type{reduce.Int32}
			c.Ops = []reduce.Op{reduce.Sum}
			c.Budget = budget
			c.Mode = mode
			c.Iterations = 40
			c.WarmUp = 7
			seen, wrong := measure(t, newFakeWorld(ranks), c)

			for _, row := range seen.rows {
				require.Equal(t, want, row.Iterations, "budget %v: %s", budget, row.Collective)
			}
			assert.Equal(t, c.Work(ranks), seen.work, "budget %v: progress must include the skipped iterations", budget)
			assert.Zero(t, wrong[0])
		}
	}
}

func TestIterationsWithin(t *testing.T) {
	cases := []struct {
		micros      float64
		limit, want int
	}{
		{micros: 1000, limit: 100, want: 10},
		{micros: 1, limit: 100, want: 100},
		{micros: 0, limit: 100, want: 100},
		{micros: 1e9, limit: 100, want: 3},
		{micros: 1e9, limit: 2, want: 2},
	}
	for _, c := range cases {
		assert.Equal(t, c.want, iterationsWithin(10*time.Millisecond, c.micros, c.limit), "%v us", c.micros)
	}
}

// recordingGroup records calls to Barrier and Do.
type recordingGroup struct {
	Group
	calls []string
}

func (g *recordingGroup) Barrier(context.Context) error {
	g.calls = append(g.calls, "barrier")
	return nil
}

func (g *recordingGroup) Do(context.Context, allreduce.Request) error {
	g.calls = append(g.calls, "do")
	return nil
}

// TestPreparationIsNotTimed checks that a barrier separates setup from the timed call. Otherwise
// the timing would include the setup of slower ranks.
func TestPreparationIsNotTimed(t *testing.T) {
	for _, mode := range []Mode{Throughput, Latency} {
		g := &recordingGroup{}
		l := &loop{
			group: g,
			mode:  mode,
			before: func() error {
				g.calls = append(g.calls, "before")
				return nil
			},
			do: func(ctx context.Context) error { return g.Do(ctx, allreduce.Request{}) },
		}

		_, err := l.timeIterations(t.Context(), make([]float64, 2))
		require.NoError(t, err)
		assert.Equal(t, "before barrier do before barrier do", strings.Join(g.calls, " "), mode)
	}
}

func TestFewIterationsNeedNoEstimate(t *testing.T) {
	calls := 0
	l := &loop{group: &recordingGroup{}, budget: time.Nanosecond}
	l.do = func(context.Context) error {
		calls++
		return nil
	}

	_, err := l.run(t.Context(), 0, minIterations)
	require.NoError(t, err)
	assert.Equal(t, minIterations, calls)
}

// TestWarmUpBatches checks that the batches double and stay within the limit, except for the first.
func TestWarmUpBatches(t *testing.T) {
	for limit, want := range map[int]int{0: 1, 2: 1, 3: 3, 14: 7, 15: 15, 100: 63} {
		l := &loop{group: &recordingGroup{}, budget: time.Hour, do: func(context.Context) error { return nil }}
		w, err := l.warmUp(t.Context(), limit)
		require.NoError(t, err)
		assert.Equal(t, want, w.iterations, "limit %d", limit)
	}
}

// TestWarmUpEnds feeds a warm-up batches of 1, 2, 4, ... iterations. It must end with the last of them.
func TestWarmUpEnds(t *testing.T) {
	const budget = 300
	cases := map[string][]float64{ // microseconds per iteration of each batch
		"stable from the start":      {10, 10, 10, 10},
		"a third of the budget":      {1, 1, 1, 1, 1, 1, 1},
		"getting faster":             {80, 40, 20, 10, 5, 5.2},
		"a stall":                    {10, 10, 10, 50, 10, 10},
		"never stable":               {10, 20, 10, 20, 10, 20, 10, 20},
		"one call exceeds the limit": {maxWarmUpBudgets * budget},
	}
	for name, means := range cases {
		var w warmUpState
		for i, mean := range means {
			w.add(timing{mean: mean, elapsed: mean, times: slices.Repeat([]float64{mean}, 1<<i)})
			assert.Equal(t, i == len(means)-1, w.isWarm(budget), "%s, batch %d", name, i)
		}
		assert.Equal(t, slices.Max(means), w.slowest, name)
	}
}
