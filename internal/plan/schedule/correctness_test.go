package schedule_test

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestBasicPlansAreCorrect verifies the rings and chains as they are, reversed and in a random order.
func TestBasicPlansAreCorrect(t *testing.T) {
	maxRanks := 64
	if testing.Short() {
		maxRanks = 16
	}

	rng := testenv.Rand(t)
	for n := 1; n <= maxRanks; n++ {
		backwards := make([]int, n)
		for i := range backwards {
			backwards[i] = n - 1 - i
		}

		for _, build := range plantest.BasicPlans {
			p := build(n)
			require.NoError(t, verify.Check(p), "%v %s of %d", p.Collective, p.Name, n)

			for _, order := range [][]int{backwards, rng.Perm(n)} {
				permuted, err := permute(p, order)
				require.NoError(t, err)
				require.NoError(t, verify.Check(permuted), "%v %s of %d in order %v", p.Collective, p.Name, n, order)
			}
		}
	}
}

// TestOtherPlansAreCorrect checks that every plan passes Check, and that small ones give the same
// result in random interleavings.
func TestOtherPlansAreCorrect(t *testing.T) {
	maxRanks := 20
	if testing.Short() {
		maxRanks = 6
	}

	rng := testenv.Rand(t)
	for name, build := range plantest.OtherPlans {
		for n := 1; n <= maxRanks; n++ {
			p := build(n)
			require.NoError(t, verify.Check(p), "%s of %d", name, n)
			if n <= 7 {
				requireDeterministic(t, p, rng)
			}
		}
	}

	for _, name := range []string{"direct", "direct-flat", "pairwise", "halving-doubling"} {
		assert.NoError(t, verify.Check(plantest.PlanOf(schedule.AllReduce, name, 64)))
	}
}

// requireDeterministic runs p in ten random interleavings, which must give the same correct result.
func requireDeterministic(t *testing.T, p schedule.Plan, rng *rand.Rand) {
	t.Helper()
	var results []string
	for range 10 {
		result, err := plantest.NewInterleaver(p).Run(rng)
		require.NoError(t, err, "%v", p)
		results = append(results, result)
		require.Equal(t, results[0], result, "%v", p)
	}
}

// TestRingFollowsThePaper checks the ring's steps against the published formulas.
func TestRingFollowsThePaper(t *testing.T) {
	const n = 7
	mod := func(i int) int { return (i%n + n) % n }
	step := func(op schedule.Op, peer, chunk int) schedule.Step {
		return schedule.Step{Op: op, Peer: mod(peer), Lo: mod(chunk), Hi: mod(chunk) + 1}
	}

	for r := range n {
		var reduce, gather []schedule.Step
		for s := range n - 1 {
			reduce = append(reduce, step(schedule.Send, r+1, r-s-1), step(schedule.RecvReduce, r-1, r-s-2))
			gather = append(gather, step(schedule.Send, r+1, r-s), step(schedule.Recv, r-1, r-s-1))
		}
		reduce = append(reduce, schedule.Step{Op: schedule.Finish, Peer: -1, Lo: r, Hi: r + 1})

		assert.Equal(t, reduce, plantest.PlanOf(schedule.ReduceScatter, "ring", n).Steps[r], "rank %d", r)
		assert.Equal(t, gather, plantest.PlanOf(schedule.AllGather, "ring", n).Steps[r], "rank %d", r)
		assert.Equal(t, slices.Concat(reduce, gather), plantest.PlanOf(schedule.AllReduce, "ring", n).Steps[r], "rank %d", r)
	}
}

// TestSingleRank checks that a lone rank sends nothing but still applies the operator's final step.
func TestSingleRank(t *testing.T) {
	onlyFinish := []schedule.Step{{Op: schedule.Finish, Peer: -1, Lo: 0, Hi: 1}}
	for _, build := range plantest.BasicPlans {
		p := build(1)
		if p.Collective.Reduces() {
			assert.Equal(t, onlyFinish, p.Steps[0], "%v %s", p.Collective, p.Name)
		} else {
			assert.Empty(t, p.Steps[0], "%v %s", p.Collective, p.Name)
		}
	}
}

// TestRingsAndExchangesReduceAlike compares the operands and the parentheses of the plans among which a timing chooses.
func TestRingsAndExchangesReduceAlike(t *testing.T) {
	rng := testenv.Rand(t)
	resultOf := func(c schedule.Collective, name string, shape schedule.Shape) string {
		sch, err := schedule.Lookup(c, name, shape)
		require.NoError(t, err)
		require.NoError(t, verify.Check(sch.Plan()), "%v %s on %+v", c, name, shape)

		result, err := plantest.NewInterleaver(sch.Plan()).Run(rng)
		require.NoError(t, err)
		return result
	}

	for n := 1; n <= 12; n++ {
		ranks := schedule.Shape{Ranks: n, Order: rng.Perm(n)}
		hosts := schedule.Shape{Hosts: plantest.HostsOf(n, 1+rng.IntN(3), 1+rng.IntN(3), 1+rng.IntN(3))}
		for _, c := range []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter} {
			assert.Equal(t, resultOf(c, "ring", ranks), resultOf(c, "pairwise-rotated", ranks), "%v on %+v", c, ranks)
			assert.Equal(t, resultOf(c, "hierarchical-by-host", hosts), resultOf(c, "hierarchical-pairwise", hosts), "%v on %+v", c, hosts)
		}

		// The plans of a Reduce have different numbers of chunks, but reduce all of them in one order.
		rooted := unevenShape(n)
		rooted.Root = rng.IntN(n)
		var sums []string
		for _, name := range []string{"hierarchical", "hierarchical-pairwise", "hierarchical-flat"} {
			result := resultOf(schedule.Reduce, name, rooted)
			sums = append(sums, strings.FieldsFunc(result, func(r rune) bool { return strings.ContainsRune("[ ]", r) })...)
		}
		assert.Len(t, slices.Compact(sums), 1, "%+v", rooted)
	}
}

func TestChainOfHosts(t *testing.T) {
	for _, tt := range []struct {
		sites             string // of hosts with one rank each
		root              int
		broadcast, reduce []int
	}{
		{sites: "a a a a", root: 2, broadcast: []int{2, 3, 0, 1}, reduce: []int{1, 0, 3, 2}},
		{sites: "a a a b b b", root: 1, broadcast: []int{1, 2, 0, 3, 4, 5}, reduce: []int{5, 4, 3, 0, 2, 1}},
		{sites: "a/x a/y a/y b/x a/x", root: 2, broadcast: []int{2, 1, 4, 0, 3}, reduce: []int{3, 0, 4, 1, 2}},
		{sites: "timed-a timed-b timed-a timed-b", root: 1, broadcast: []int{1, 3, 2, 0}, reduce: []int{0, 3, 2, 1}},
	} {
		s := schedule.Shape{Root: tt.root, Sites: strings.Fields(tt.sites)}
		s.Hosts = plantest.HostsOf(len(s.Sites), 1)
		assert.Equal(t, tt.broadcast, slices.Concat(s.ChainOfHosts(schedule.Broadcast)...), "%+v", tt)
		assert.Equal(t, tt.reduce, slices.Concat(s.ChainOfHosts(schedule.Reduce)...), "%+v", tt)
	}
}
