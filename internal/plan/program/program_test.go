package program

import (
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
	for _, c := range schedule.Collectives() {
		for _, name := range schedule.Names(c) {
			for ranks := 1; ranks <= 9; ranks++ {
				s := schedule.Shape{Ranks: ranks, Root: ranks / 2}
				for r := range ranks {
					if r%3 == 0 {
						s.Hosts = append(s.Hosts, nil)
					}
					s.Hosts[r/3] = append(s.Hosts[r/3], r)
				}
				sched, err := schedule.Lookup(c, name, s)
				require.NoError(t, err)
				plan := sched.Plan()
				require.NoError(t, verify.Check(plan))
				for rank := range ranks {
					local, err := Compile(sched, rank)
					require.NoError(t, err)
					whole, err := Compile(plan.Schedule(), rank)
					require.NoError(t, err)
					require.Equal(t, whole.SharedOps, local.SharedOps, "%v %s, rank %d of %d", c, name, rank, ranks)
					require.Equal(t, whole.Flow, local.Flow, "%v %s, rank %d of %d", c, name, rank, ranks)
					require.Equal(t, whole.Chunks, local.Chunks)
				}
			}
		}
	}
}

// TestPeakSlots checks the slot counts from which the engine sizes its scratch memory.
func TestPeakSlots(t *testing.T) {
	for _, c := range []struct {
		plan schedule.Plan
		held int
	}{
		{plantest.PlanOf(schedule.AllReduce, "ring", 5), 0},
		{plantest.PlanOf(schedule.ReduceScatter, "ring", 5), 1},
		{plantest.PlanOf(schedule.AllReduce, "pairwise", 5), 0},
		{plantest.PlanOf(schedule.AllReduce, "chain", 5), 0},
		{plantest.RootedPlan(schedule.Gather, "binomial", 8, 0), 3},
	} {
		held := 0
		for rank := range c.plan.Ranks {
			p, err := Compile(c.plan.Schedule(), rank)
			require.NoError(t, err)
			held = max(held, p.Flow.PeakSlots)
		}
		require.Equal(t, c.held, held, "%v %s", c.plan.Collective, c.plan.Name)
	}
}

// TestRoundedOnce checks that plans that send no partial results reduce each chunk in a single
// operation, so that no intermediate value is rounded.
func TestRoundedOnce(t *testing.T) {
	for _, c := range schedule.Collectives() {
		for _, name := range schedule.Names(c) {
			for n := 2; n <= 5; n++ {
				for rank := range n {
					sched, err := schedule.Lookup(c, name, schedule.Shape{Ranks: n, Hosts: [][]int{{0}, {1}, {2}, {3}, {4}}[:n]})
					require.NoError(t, err)
					if !c.Reduces() || sched.SendsPartialResults() {
						continue
					}
					p, err := Compile(sched, rank)
					require.NoError(t, err)
					ops := p.SharedOps
					if p.Flow != nil {
						ops = p.Flow.Ops
					}
					for _, o := range ops {
						assert.False(t, o.Kind == Reduce && len(o.From) > 1 && !o.Finish,
							"%v %s: rank %d of %d: %+v", c, name, rank, n, o)
					}
				}
			}
		}
	}
}
