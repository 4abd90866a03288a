package program

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/schedule"
)

// TestRuleMatchesPlan: what a rank makes of its own steps is its part of the whole plan.
func TestRuleMatchesPlan(t *testing.T) {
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
				require.NoError(t, schedule.Check(plan))
				for rank := range ranks {
					local, err := Compile(sched, rank)
					require.NoError(t, err)
					whole, err := Compile(plan.Schedule(), rank)
					require.NoError(t, err)
					require.Equal(t, whole.Parts, local.Parts, "%v %s, rank %d of %d", c, name, rank, ranks)
					require.Equal(t, whole.Chunks, local.Chunks)
				}
			}
		}
	}
}

// TestPeakSlots: how much scratch memory a sub-chunk needs is what the loop reserves.
func TestPeakSlots(t *testing.T) {
	for _, c := range []struct {
		plan schedule.Plan
		held int
	}{{schedule.Ring(5), 0}, {schedule.RingReduceScatter(5), 1}, {schedule.Exchange(5), 0}, {schedule.Chain(5), 0}, {schedule.BinomialGather(8, 0), 3}} {
		held := 0
		for rank := range c.plan.Ranks {
			p, err := Compile(c.plan.Schedule(), rank)
			require.NoError(t, err)
			held = max(held, p.Parts[0].Flow.PeakSlots)
		}
		require.Equal(t, c.held, held, "%v %s", c.plan.Collective, c.plan.Name)
	}
}

// TestRoundedOnce: where only contributions travel, whatever adds also finishes, so that nothing is rounded in between.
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
					for _, part := range p.Parts {
						ops := part.SharedOps
						if part.Flow != nil {
							ops = part.Flow.Ops
						}
						for _, o := range ops {
							assert.False(t, o.Kind == Reduce && len(o.From) > 1 && !o.Finish, "%v %s: rank %d of %d: %+v", c, name, rank, n, o)
						}
					}
				}
			}
		}
	}
}
