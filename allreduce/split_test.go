package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// assertMembers checks which ranks of parent form sub, and in which order.
func assertMembers(ctx context.Context, t *testing.T, parent, sub *allreduce.Group, want []int64) {
	t.Helper()
	members := make([]int64, sub.Size())
	assert.NoError(t, allreduce.AllGather(ctx, sub, members, []int64{int64(parent.Rank())}))
	assert.Equal(t, want, members, "the subgroup of rank %d", parent.Rank())
}

// TestSplit checks that ranks with the same color form a working group, ordered by key.
func TestSplit(t *testing.T) {
	colors := []int{0, 1, 0, 1, allreduce.NoColor} // by rank
	membersByColor := [][]int64{{2, 0}, {3, 1}}    // the keys reverse the order

	for name, driver := range drivers() {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			requireNoErrors(t, runGroup(t, len(colors), using(driver()), func(ctx context.Context, g *allreduce.Group) error {
				color := colors[g.Rank()]
				half, err := g.Split(ctx, color, -g.Rank())
				if err != nil {
					return err
				}
				if color == allreduce.NoColor {
					assert.Nil(t, half)
					return nil
				}
				if half == nil {
					return errors.New("no subgroup")
				}
				defer half.Close()

				assertMembers(ctx, t, g, half, membersByColor[color])
				return checkBasicCollectives(ctx, half)
			}))
		})
	}
}

// TestSub checks that a subgroup has the listed order and outlives its parent.
func TestSub(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 4, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		sub, err := g.Sub(ctx, []int{3, 0, 2})
		if err != nil {
			return err
		}
		if err := g.Barrier(ctx); err != nil {
			return err
		}
		if err := g.Close(); err != nil {
			return err
		}

		if g.Rank() == 1 {
			assert.Nil(t, sub, "Sub returned a group on an unlisted rank")
			return sub.Close()
		}
		assertMembers(ctx, t, g, sub, []int64{3, 0, 2})
		return sub.Close()
	}))
}

// The caller never sees a subgroup that cannot connect, so the error must name a rank of the parent.
func TestSubNamesRankThatCannotConnect(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 3, using(noPairDriver{tcpDriver()}), func(ctx context.Context, g *allreduce.Group) error {
		sub, err := g.Sub(ctx, []int{2, 0})
		assert.Nil(t, sub)

		switch g.Rank() {
		case 0:
			var rankErr *allreduce.RankError
			if assert.ErrorAs(t, err, &rankErr) {
				assert.Equal(t, 2, rankErr.Rank, "got %v", err)
			}
		case 1:
			assert.NoError(t, err)
		case 2:
			assert.ErrorContains(t, err, syscall.EMFILE.Error())
		}
		return g.Barrier(ctx)
	}))
}

// A noPairDriver runs out of descriptors on the first rank of a group of two.
type noPairDriver struct{ transport.Driver }

func (d noPairDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	if id.WorldSize == 2 && id.Rank == 0 {
		return nil, syscall.EMFILE
	}
	return d.Driver.Open(ctx, id)
}

func TestSplitInvalidArguments(t *testing.T) {
	leak.Check(t)
	g := joinSingle(t, tcpDriver())
	defer g.Close()

	_, err := g.Split(t.Context(), -2, 0) // below NoColor
	require.ErrorIs(t, err, allreduce.ErrInvalid)

	for _, ranks := range [][]int{{1}, {0, 0}, {-1}} {
		_, err := g.Sub(t.Context(), ranks)
		assert.ErrorIs(t, err, allreduce.ErrInvalid, "%v", ranks)
	}
}

// TestGroupsAreIndependent checks that ranks may order the collectives of different groups
// differently.
func TestGroupsAreIndependent(t *testing.T) {
	for name, driver := range drivers() {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			requireNoErrors(t, runGroup(t, 3, using(driver()), checkGroupsAreIndependent))
		})
	}
}

// checkGroupsAreIndependent starts a sum in each of three copies of g. Each rank begins with a different
// one, which would deadlock if the groups shared a queue.
func checkGroupsAreIndependent(ctx context.Context, g *allreduce.Group) error {
	var groups [3]*allreduce.Group
	for i := range groups {
		sub, err := g.Split(ctx, 0, g.Rank())
		if err != nil {
			return err
		}
		defer sub.Close()
		groups[i] = sub
	}

	var buffers [len(groups)][]float32
	var running [len(groups)]*allreduce.Work
	for k := range groups {
		i := (g.Rank() + k) % len(groups)
		buffers[i] = []float32{float32(i + 1)}
		work, err := groups[i].Start(ctx, allreduce.AllReduceRequest(buffers[i], buffers[i], reduce.Sum))
		if err != nil {
			return err
		}
		running[i] = work
	}

	for i, work := range running {
		if err := work.Wait(ctx); err != nil {
			return fmt.Errorf("group %d: %w", i, err)
		}
		if want := float32(g.Size() * (i + 1)); buffers[i][0] != want {
			return fmt.Errorf("group %d: the sum is %v, want %v", i, buffers[i][0], want)
		}
	}
	return nil
}

// TestConcurrentGroups uses eight subgroups per rank concurrently. The first ones are already running
// while the later ones are created.
func TestConcurrentGroups(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 4, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		var running sync.WaitGroup
		defer running.Wait()

		for i := range 8 {
			pair, err := g.Split(ctx, (g.Rank()+i)%2, 0)
			if err != nil {
				return err
			}
			running.Go(func() {
				defer pair.Close()
				assert.NoError(t, countPairRepeatedly(ctx, pair), "group %d on rank %d", i, g.Rank())
			})
		}
		return nil
	}))
}

func countPairRepeatedly(ctx context.Context, pair *allreduce.Group) error {
	for range 50 {
		x := []int64{1}
		if err := allreduce.AllReduce(ctx, pair, x, reduce.Sum); err != nil {
			return err
		}
		if x[0] != 2 {
			return fmt.Errorf("the sum is %d, want 2", x[0])
		}
	}
	return pair.Barrier(ctx)
}

// TestLocalRank checks LocalRank and LocalSize in a group and in subgroups that reverse the rank
// order.
func TestLocalRank(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	colors := []int{0, 0, 0, 1, 1} // by rank
	type local struct{ rank, size int }
	cases := map[string]struct {
		configs     []allreduce.Config
		parent, sub []local // by rank in the parent
	}{
		"two hosts": {
			configs: shmHostConfigs([]int{0, 1, 0, 0, 1}, allreduce.Config{}),
			parent:  []local{{0, 3}, {0, 2}, {1, 3}, {2, 3}, {1, 2}},
			sub:     []local{{1, 2}, {0, 1}, {0, 2}, {0, 1}, {0, 1}},
		},
		"one rank per host": {
			configs: shmHostConfigs([]int{0, 1, 2}, allreduce.Config{}),
			parent:  []local{{0, 1}, {0, 1}, {0, 1}},
			sub:     []local{{0, 1}, {0, 1}, {0, 1}},
		},
		"default drivers": {
			configs: defaultsOnHosts(0, 0, 1),
			parent:  []local{{0, 2}, {1, 2}, {0, 1}},
			sub:     []local{{1, 2}, {0, 2}, {0, 1}},
		},
		"one host over TCP": {
			configs: sameConfigs(4, using(tcpDriver())),
			parent:  []local{{0, 4}, {1, 4}, {2, 4}, {3, 4}},
			sub:     []local{{2, 3}, {1, 3}, {0, 3}, {0, 1}},
		},
	}

	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			requireNoErrors(t, runRanks(t, c.configs, func(ctx context.Context, g *allreduce.Group) error {
				rank := g.Rank()
				assert.Equal(t, c.parent[rank], local{g.LocalRank(), g.LocalSize()}, "rank %d", rank)

				sub, err := g.Split(ctx, colors[rank], -rank)
				if err != nil {
					return err
				}
				assert.Equal(t, c.sub[rank], local{sub.LocalRank(), sub.LocalSize()}, "rank %d after Split", rank)

				assert.NoError(t, g.Barrier(ctx))
				return sub.Close()
			}))
		})
	}
}
