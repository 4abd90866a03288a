package schedule_test

import (
	"math/bits"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestLogarithmicBlockPlans checks the peers and the blocks of the AllToAll and the ReduceScatter for small
// calls in large groups.
func TestLogarithmicBlockPlans(t *testing.T) {
	rng := testenv.Rand(t)
	for _, n := range []int{1, 2, 3, 5, 6, 7, 12, 16, 21, 33, 64} {
		rounds := bits.Len(uint(n - 1))
		for _, tt := range []struct {
			plan      schedule.Plan
			maxBlocks int
		}{
			{plantest.PlanOf(schedule.AllToAll, "bruck", n), rounds * (n / 2)},
			{plantest.PlanOf(schedule.ReduceScatter, "recursive-halving", n), n - 1},
		} {
			require.NoError(t, verify.Check(tt.plan), "%s of %d", tt.plan.Name, n)
			if n <= 12 {
				requireDeterministic(t, tt.plan, rng)
			}

			peers := map[int]bool{}
			blocks := 0
			for _, s := range tt.plan.Steps[n/2] {
				if s.Op == schedule.Send {
					peers[s.Peer] = true
					blocks += s.Hi - s.Lo
				}
			}
			assert.Len(t, peers, rounds, "%s of %d", tt.plan.Name, n)
			assert.LessOrEqual(t, blocks, tt.maxBlocks, "%s of %d", tt.plan.Name, n)
		}
	}
}
