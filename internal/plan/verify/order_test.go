package verify_test

import (
	"strings"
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
	wrong := plantest.PlanOf(schedule.AllReduce, "chain", 3)
	wrong.Steps[1] = wrong.Steps[1][1:]
	if verify.RankOrdered(wrong) {
		t.Error("RankOrdered accepted an incorrect plan")
	}
}

// TestLeftToRight checks which plans reduce in the order of a sequential loop.
func TestLeftToRight(t *testing.T) {
	always := "reduce flat,reduce pairwise,reduce chain,reduce direct,reduce direct-pull," +
		"scan flat,scan chain,flat,flat-reducescatter,pairwise,pairwise-reducescatter," +
		"direct,direct-pull,direct-reducescatter,hierarchical-ordered,hierarchical-two"
	never := "recursive-doubling halving-doubling" // with 4 or more ranks
	for name, build := range plantest.OtherPlans {
		for n := 1; n <= 9; n++ {
			p := build(n)
			got := verify.LeftToRight(p)
			switch {
			case strings.Contains(","+always+",", ","+name+","):
				if !got || p.Collective != schedule.AllReduce && !verify.RankOrdered(p) {
					t.Errorf("%s with %d ranks is not in rank order", name, n)
				}
			case n <= 2 && !got:
				t.Errorf("%s with %d ranks: LeftToRight = false, want true", name, n)
			case strings.Contains(never, name) && n > 3 && got:
				t.Errorf("%s with %d ranks: LeftToRight = true, want false", name, n)
			}
		}
	}
	for n := 1; n <= 9; n++ {
		if !verify.LeftToRight(plantest.PlanOf(schedule.AllReduce, "chain", n)) || verify.LeftToRight(plantest.PlanOf(schedule.AllReduce, "ring", n)) != (n <= 2) {
			t.Errorf("wrong LeftToRight for chain or ring with %d ranks", n)
		}
		for _, name := range []string{"recursive-doubling", "halving-doubling", "flat", "direct", "pairwise"} {
			assert.True(t, verify.RankOrdered(plantest.PlanOf(schedule.AllReduce, name, n)), "%s with %d ranks", name, n)
		}
	}
}
