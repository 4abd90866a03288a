package program

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
)

// TestScheduleMatchesPlan checks that a schedule and its expanded plan compile to the same
// programs.
func TestScheduleMatchesPlan(t *testing.T) {
	maxRanks := 9
	if testing.Short() {
		maxRanks = 5
	}

	for c, name := range plantest.Algorithms() {
		for n := 1; n <= maxRanks; n++ {
			sched, err := schedule.Lookup(c, name, schedule.Shape{Ranks: n, Root: n / 2, Hosts: plantest.HostsOf(n, 3)})
			require.NoError(t, err)
			plan := sched.Plan()
			require.NoError(t, verify.Check(plan))

			for rank := range n {
				got, err := Compile(sched, rank)
				require.NoError(t, err)
				want, err := Compile(plan.Schedule(), rank)
				require.NoError(t, err)

				if sched.Direct() {
					require.Equal(t, want.Sequence, got.Sequence, "%v %s, rank %d of %d", c, name, rank, n)
				}
				require.Equal(t, want.Flow, got.Flow, "%v %s, rank %d of %d", c, name, rank, n)
				require.Equal(t, want.Chunks, got.Chunks)
			}
		}
	}
}

// TestPeakScratchBufs checks the scratch buffer counts from which the engine sizes its scratch memory.
func TestPeakScratchBufs(t *testing.T) {
	for _, tt := range []struct {
		plan schedule.Plan
		want int // the maximum over all ranks
	}{
		// An AllReduce keeps its partial results in the result buffer.
		{plantest.PlanOf(schedule.AllReduce, "ring", 5), 0},
		{plantest.PlanOf(schedule.AllReduce, "pairwise", 5), 0},
		{plantest.PlanOf(schedule.AllReduce, "chain", 5), 0},
		// The result has no room for the partial result that is passing through.
		{plantest.PlanOf(schedule.ReduceScatter, "ring", 5), 1},
		// Rank 4 holds the blocks of ranks 5, 6 and 7.
		{plantest.RootedPlan(schedule.Gather, "binomial", 8, 0), 3},
	} {
		peak := 0
		for rank := range tt.plan.Ranks {
			p, err := Compile(tt.plan.Schedule(), rank)
			require.NoError(t, err)
			peak = max(peak, p.Flow.PeakScratchBufs)
		}
		require.Equal(t, tt.want, peak, "%v %s", tt.plan.Collective, tt.plan.Name)
	}
}

// TestRoundedOnce checks that plans that send no partial results reduce each chunk in a single
// operation, so that no intermediate value is rounded.
func TestRoundedOnce(t *testing.T) {
	for c, name := range plantest.Algorithms() {
		for n := 2; n <= 5; n++ {
			sched, err := schedule.Lookup(c, name, schedule.Shape{Ranks: n, Hosts: plantest.HostsOf(n, 1)})
			require.NoError(t, err)
			if !c.Reduces() || sched.SendsPartialResults() {
				continue
			}

			for rank := range n {
				p, err := Compile(sched, rank)
				require.NoError(t, err)
				assert.False(t, hasUnfinishedReduction(p), "%v %s: rank %d of %d", c, name, rank, n)
			}
		}
	}
}

// hasUnfinishedReduction reports whether p combines operands without finishing the result.
func hasUnfinishedReduction(p *Program) bool {
	if p.Flow == nil {
		return slices.ContainsFunc(p.Sequence.Steps, func(s Step) bool { return len(s.From) > 1 && !s.Finish })
	}
	return slices.ContainsFunc(p.Flow.Ops, func(o Op) bool { return len(o.From) > 1 && !o.Finish })
}
