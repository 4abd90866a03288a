package verify_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
)

func TestRankOrdered(t *testing.T) {
	for n := 1; n <= 16; n++ {
		for _, tt := range []struct {
			p    schedule.Plan
			want bool
		}{
			{plantest.PlanOf(schedule.AllReduce, "chain", n), true},
			{plantest.PlanOf(schedule.ReduceScatter, "chain", n), true},
			{plantest.PlanOf(schedule.AllGather, "ring", n), true},
			{plantest.PlanOf(schedule.AllReduce, "ring", n), n == 1},
			{plantest.PlanOf(schedule.ReduceScatter, "ring", n), n == 1},
		} {
			assert.Equal(t, tt.want, verify.RankOrdered(tt.p), "%v %s of %d", tt.p.Collective, tt.p.Name, n)
		}
	}

	for n := 1; n <= 9; n++ {
		for _, name := range []string{"recursive-doubling", "halving-doubling", "flat", "direct", "pairwise"} {
			assert.True(t, verify.RankOrdered(plantest.PlanOf(schedule.AllReduce, name, n)), "%s with %d ranks", name, n)
		}
	}

	wrong := plantest.PlanOf(schedule.AllReduce, "chain", 3)
	wrong.Steps[1] = wrong.Steps[1][1:]
	assert.False(t, verify.RankOrdered(wrong), "RankOrdered accepted an incorrect plan")
}

// TestLeftToRight checks which plans reduce in the order of a sequential loop.
func TestLeftToRight(t *testing.T) {
	// These are labels in plantest.OtherPlans.
	sequential := []string{
		"flat", "pairwise", "direct", "direct-flat", "hierarchical-ordered", "hierarchical-two",
		"flat-reducescatter", "pairwise-reducescatter", "direct-reducescatter",
		"reduce flat", "reduce pairwise", "reduce chain", "reduce direct", "reduce direct-flat",
		"scan flat", "scan chain",
	}
	balancedTrees := []string{"recursive-doubling", "halving-doubling"}

	for n := 1; n <= 9; n++ {
		for label, build := range plantest.OtherPlans {
			p := build(n)
			leftToRight := verify.LeftToRight(p)
			switch {
			case slices.Contains(sequential, label):
				assert.True(t, leftToRight, "%s with %d ranks", label, n)
				if p.Collective != schedule.AllReduce {
					assert.True(t, verify.RankOrdered(p), "%s with %d ranks", label, n)
				}
			case n <= 2: // there is at most one reduction, and its operands may be swapped
				assert.True(t, leftToRight, "%s with %d ranks", label, n)
			case n >= 4 && slices.Contains(balancedTrees, label):
				assert.False(t, leftToRight, "%s with %d ranks", label, n)
			}
		}

		chain := plantest.PlanOf(schedule.AllReduce, "chain", n)
		assert.True(t, verify.LeftToRight(chain), "chain with %d ranks", n)
		ring := plantest.PlanOf(schedule.AllReduce, "ring", n)
		atMostOneReduction := n <= 2
		assert.Equal(t, atMostOneReduction, verify.LeftToRight(ring), "ring with %d ranks", n)
	}
}
