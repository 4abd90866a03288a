package schedule_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestBasicPlansAreCorrect(t *testing.T) {
	rng := testenv.Rand(t)
	for n := 1; n <= 64; n++ {
		backwards := make([]int, n)
		for i := range backwards {
			backwards[i] = n - 1 - i
		}
		for _, build := range plantest.BasicPlans {
			p := build(n)
			require.NoError(t, verify.Check(p), "%v %s of %d", p.Collective, p.Name, n)
			for _, order := range [][]int{backwards, rng.Perm(n)} {
				q, err := permute(p, order)
				if err == nil {
					err = verify.Check(q)
				}
				require.NoError(t, err, "%v %s of %d in order %v", p.Collective, p.Name, n, order)
			}
		}
	}
}

// TestOtherPlansAreCorrect checks that every plan passes Check and gives the same result in random
// interleavings.
func TestOtherPlansAreCorrect(t *testing.T) {
	rng := testenv.Rand(t)
	for name, build := range plantest.OtherPlans {
		for n := 1; n <= 20; n++ {
			p := build(n)
			require.NoError(t, verify.Check(p), "%s of %d", name, n)
			if n > 7 {
				continue
			}
			want := ""
			for range 10 {
				got, err := plantest.NewInterleaver(p).Run(rng)
				if err != nil || want != "" && got != want {
					t.Fatalf("%s with %d ranks: got %s, %v; an earlier interleaving gave %s", name, n, got, err, want)
				}
				want = got
			}
		}
	}
	for _, name := range []string{"direct", "direct-pull", "pairwise", "halving-doubling"} {
		assert.NoError(t, verify.Check(plantest.PlanOf(schedule.AllReduce, name, 64)))
	}
}

// TestRingFollowsThePaper checks the ring's steps against the published formulas.
func TestRingFollowsThePaper(t *testing.T) {
	const n = 7
	mod := func(i int) int { return (i%n + n) % n }
	one := func(op schedule.Op, peer, c int) schedule.Step {
		return schedule.Step{op, mod(peer), mod(c), mod(c) + 1}
	}
	for r := range n {
		var reduce, gather []schedule.Step
		for s := range n - 1 {
			reduce = append(reduce, one(schedule.Send, r+1, r-s-1), one(schedule.RecvReduce, r-1, r-s-2))
			gather = append(gather, one(schedule.Send, r+1, r-s), one(schedule.Recv, r-1, r-s-1))
		}
		reduce = append(reduce, schedule.Step{Op: schedule.Finish, Peer: -1, Lo: r, Hi: r + 1})
		if got := plantest.PlanOf(schedule.ReduceScatter, "ring", n).Steps[r]; !slices.Equal(got, reduce) {
			t.Errorf("reducescatter, rank %d: %v", r, got)
		}
		if got := plantest.PlanOf(schedule.AllGather, "ring", n).Steps[r]; !slices.Equal(got, gather) {
			t.Errorf("allgather, rank %d: %v", r, got)
		}
		if got := plantest.PlanOf(schedule.AllReduce, "ring", n).Steps[r]; !slices.Equal(got, append(reduce, gather...)) {
			t.Errorf("allreduce, rank %d: %v", r, got)
		}
	}
}

func TestSingleRank(t *testing.T) {
	for _, build := range plantest.BasicPlans {
		p := build(1)
		want := []schedule.Step{{Op: schedule.Finish, Peer: -1, Lo: 0, Hi: 1}}
		if p.Collective == schedule.AllGather {
			want = nil
		}
		if !slices.Equal(p.Steps[0], want) {
			t.Errorf("%v %s of 1 rank: %v", p.Collective, p.Name, p.Steps)
		}
	}
}
