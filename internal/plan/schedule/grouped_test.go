package schedule_test

import (
	"math/bits"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func isGrouped(name string) bool {
	return name == "host-tree" || name == "direct-tree" || name == "direct-grouped"
}

func TestGroupTreeLevels(t *testing.T) {
	level := func(fanout int, b schedule.Boundary) schedule.Level {
		return schedule.Level{Fanout: fanout, Boundary: b}
	}
	inCache := level(8, schedule.NoBoundary)

	for name, tt := range map[string]struct {
		shape schedule.Shape
		want  []schedule.Level
	}{
		"one rank":        {schedule.Shape{Ranks: 1}, nil},
		"one large cache": {schedule.Shape{Ranks: 56}, []schedule.Level{inCache, level(7, schedule.NoBoundary)}},
		"two sockets": {
			schedule.Shape{Ranks: 64, Places: plantest.Places(64, 4, 8)},
			[]schedule.Level{inCache, level(4, schedule.CacheBoundary), level(2, schedule.SocketBoundary)},
		},
		"two hosts": {
			schedule.Shape{Ranks: 128, Hosts: plantest.HostsOf(128, 64), Places: plantest.Places(128, 8, 8)},
			[]schedule.Level{inCache, level(8, schedule.CacheBoundary), level(2, schedule.HostBoundary)},
		},
	} {
		assert.Equal(t, tt.want, schedule.NewGroupTree(&tt.shape).Levels(0), name)
	}
}

// randomGroupedShape returns up to 64 ranks, in caches of equal size or at random places.
func randomGroupedShape(rng *rand.Rand) schedule.Shape {
	n := 1 + rng.IntN(64)
	s := schedule.Shape{Ranks: n, Root: rng.IntN(n), Shared: true, Places: plantest.Places(n, 1+rng.IntN(9), 1+rng.IntN(12))}
	if rng.IntN(3) == 0 {
		rng.Shuffle(n, func(i, j int) { s.Places[i], s.Places[j] = s.Places[j], s.Places[i] })
	}
	if rng.IntN(3) == 0 {
		s.Hosts = plantest.HostsOf(n, 1+rng.IntN(n), 1+rng.IntN(n))
	}
	return s
}

// TestGroupedPlans checks that the grouped plans are correct on any layout, also in program order, and that
// no chunk passes between two ranks twice in the same direction.
func TestGroupedPlans(t *testing.T) {
	shapes := 30
	if testing.Short() {
		shapes = 4
	}

	rng := testenv.Rand(t)
	for range shapes {
		shape := randomGroupedShape(rng)
		for c, name := range plantest.Algorithms() {
			if !isGrouped(name) {
				continue
			}
			sch, err := schedule.Lookup(c, name, shape)
			require.NoError(t, err)
			p := sch.Plan()
			require.NoError(t, verify.Check(p), "%v %s %+v", c, name, shape)

			if shape.Ranks < 26 { // the interleaver needs a letter per rank, and one more
				_, err = plantest.NewInterleaver(p).Run(rng)
				require.NoError(t, err, "%v %s %+v", c, name, shape)
			}
			if !c.HasBlocks() {
				assert.LessOrEqual(t, plantest.MostMessagesPerPair(p), 16, "%v %s %+v", c, name, shape)
			}
		}
	}
}

func TestPlacesAreCheckedAndHashed(t *testing.T) {
	_, err := schedule.Lookup(schedule.AllReduce, "direct-tree", schedule.Shape{Ranks: 4, Places: plantest.Places(3, 1, 2)})
	assert.ErrorContains(t, err, "places of 3 ranks, want 4")

	hash := func(name string, coresPerCache int) uint64 {
		sch, err := schedule.Lookup(schedule.AllReduce, name, schedule.Shape{Ranks: 8, Places: plantest.Places(8, 4, coresPerCache)})
		require.NoError(t, err)
		return sch.Hash()
	}
	assert.NotEqual(t, hash("direct-tree", 2), hash("direct-tree", 4))
	assert.Equal(t, hash("ring", 2), hash("ring", 4))
}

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
