package bench

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestBudget checks that the budget reduces the iteration count, but not below minIterations.
func TestBudget(t *testing.T) {
	for budget, want := range map[time.Duration]int{1: 3, time.Hour: 40} {
		for _, mode := range []Mode{Throughput, Latency} {
			c := fullConfig()
			c.Budget, c.Mode, c.Iterations, c.WarmUp = budget, mode, 40, 7
			c.Types, c.Ops = []reduce.Type{reduce.Int32}, []reduce.Op{reduce.Sum}
			seen, wrong := measure(t, newFakeWorld(3), c)
			for _, row := range seen.rows {
				if row.Iterations != want {
					t.Fatalf("budget %v: %d iterations of %s, want %d", budget, row.Iterations, row.Collective, want)
				}
			}
			more := c
			more.WarmUp++ // the probe iteration is extra
			if seen.work < c.Work(3) || seen.work > more.Work(3) {
				t.Errorf("budget %v: reported work = %d, want about %d", budget, seen.work, c.Work(3))
			}
			if wrong[0] != 0 {
				t.Errorf("%d wrong elements", wrong[0])
			}
		}
	}
}

func TestIterationsWithin(t *testing.T) {
	for _, c := range []struct {
		micros      float64
		limit, want int
	}{{1000, 100, 10}, {1, 100, 100}, {0, 100, 100}, {1e9, 100, 3}, {1e9, 2, 2}} {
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
		l := &loop{group: g, mode: mode, before: func() error { g.calls = append(g.calls, "before"); return nil },
			do: func(ctx context.Context) error { return g.Do(ctx, allreduce.Request{}) }}
		_, err := l.timeIterations(t.Context(), make([]float64, 2))
		require.NoError(t, err)
		assert.Equal(t, "before barrier do before barrier do", strings.Join(g.calls, " "), mode)
	}
}

// TestWarmUpBatches checks that the batches double and stay within the limit, except for the first.
func TestWarmUpBatches(t *testing.T) {
	for limit, want := range map[int]int{0: 1, 2: 1, 3: 3, 14: 7, 15: 15, 100: 63} {
		l := &loop{group: &recordingGroup{}, budget: time.Hour, do: func(context.Context) error { return nil }}
		_, done, err := l.warmUp(t.Context(), limit)
		require.NoError(t, err)
		assert.Equal(t, want, done, "limit %d", limit)
	}
}
