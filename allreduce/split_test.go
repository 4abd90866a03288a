package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/reduce"
)

// gatherRanks returns the parent-group rank of each member of g. rank is the caller's.
func gatherRanks(ctx context.Context, g *allreduce.Group, rank int) ([]int64, error) {
	all := make([]int64, g.Size())
	return all, allreduce.AllGather(ctx, g, all, []int64{int64(rank)})
}

// TestSplit checks that ranks with the same color form a working group, ordered by key.
func TestSplit(t *testing.T) {
	for name, driver := range drivers() {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			requireNoErrors(t, runGroup(t, 5, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
				color := g.Rank() % 2
				if g.Rank() == 4 {
					color = allreduce.NoColor
				}
				half, err := g.Split(ctx, color, -g.Rank())
				if err != nil || half == nil {
					if g.Rank() != 4 || half != nil {
						err = fmt.Errorf("group %v: %w", half, err)
					}
					return err
				}
				defer half.Close()
				want := [][]int64{{2, 0}, {3, 1}}[color]
				if got, err := gatherRanks(ctx, half, g.Rank()); err != nil || !slices.Equal(got, want) {
					return fmt.Errorf("the group of color %d is %v, want %v: %w", color, got, want, err)
				}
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
		if err := g.Close(); err != nil || g.Rank() == 1 {
			return errors.Join(err, checkNoGroup(sub))
		}
		got, err := gatherRanks(ctx, sub, g.Rank())
		if want := []int64{3, 0, 2}; err == nil && !slices.Equal(got, want) {
			err = fmt.Errorf("the group is %v, want %v", got, want)
		}
		return errors.Join(err, sub.Close())
	}))
}

func checkNoGroup(g *allreduce.Group) error {
	if g != nil {
		return errors.New("Sub returned a group on an unlisted rank")
	}
	return nil
}

func TestSplitInvalidArguments(t *testing.T) {
	leak.Check(t)
	g := joinSingle(t, drivers()["tcp"]())
	defer g.Close()
	_, err := g.Split(t.Context(), -2, 0)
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
			requireNoErrors(t, runGroup(t, 3, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
				var gs [3]*allreduce.Group
				for i := range gs {
					var err error
					if gs[i], err = g.Split(ctx, 0, g.Rank()); err != nil {
						return err
					}
					defer gs[i].Close()
				}
				var running [3]*allreduce.Work
				x := make([][]float32, 3)
				for k := range gs { // each rank starts with a different group
					i := (k + g.Rank()) % 3
					x[i] = []float32{float32(i + 1)}
					var err error
					if running[i], err = gs[i].Start(ctx, allreduce.AllReduceRequest(x[i], x[i], reduce.Sum)); err != nil {
						return err
					}
				}
				for i, work := range running {
					if err := work.Wait(ctx); err != nil || x[i][0] != float32(3*(i+1)) {
						return fmt.Errorf("group %d: %v, %w", i, x[i], err)
					}
				}
				return nil
			}))
		})
	}
}

// TestConcurrentGroups uses eight subgroups per rank concurrently.
func TestConcurrentGroups(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 4, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		errs := make(chan error, 8)
		var all sync.WaitGroup
		for i := range cap(errs) {
			sub, err := g.Split(ctx, (g.Rank()+i)%2, 0)
			if err != nil {
				return err
			}
			all.Go(func() {
				defer sub.Close()
				for range 50 {
					x := []int64{1}
					if err := allreduce.AllReduce(ctx, sub, x, reduce.Sum); err != nil || x[0] != 2 {
						errs <- fmt.Errorf("group %d: %v, %w", i, x, err)
						return
					}
				}
				errs <- sub.Barrier(ctx)
			})
		}
		all.Wait()
		close(errs)
		for err := range errs {
			if err != nil {
				return err
			}
		}
		return nil
	}))
}

// TestLocalRank checks LocalRank and LocalSize in a group and in subgroups that reverse the rank
// order.
func TestLocalRank(t *testing.T) {
	leak.Check(t)
	colors := []int{0, 0, 0, 1, 1}
	type local struct{ rank, size int }
	for name, c := range map[string]struct {
		configs     []allreduce.Config
		parent, sub []local // by rank in the parent
	}{
		"two hosts": {
			shmHostConfigs([]int{0, 1, 0, 0, 1}, allreduce.Config{}),
			[]local{{0, 3}, {0, 2}, {1, 3}, {2, 3}, {1, 2}},
			[]local{{1, 2}, {0, 1}, {0, 2}, {0, 1}, {0, 1}},
		},
		"one rank per host": {
			shmHostConfigs([]int{0, 1, 2}, allreduce.Config{}),
			[]local{{0, 1}, {0, 1}, {0, 1}},
			[]local{{0, 1}, {0, 1}, {0, 1}},
		},
		"default drivers": {
			defaultsOnHosts(0, 0, 1),
			[]local{{0, 2}, {1, 2}, {0, 1}},
			[]local{{1, 2}, {0, 2}, {0, 1}},
		},
		"one host over TCP": {
			topologies()["tcp"](4, allreduce.Config{}),
			[]local{{0, 4}, {1, 4}, {2, 4}, {3, 4}},
			[]local{{2, 3}, {1, 3}, {0, 3}, {0, 1}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			requireNoErrors(t, runRanks(t, c.configs, func(ctx context.Context, g *allreduce.Group) error {
				rank := g.Rank()
				assert.Equal(t, c.parent[rank], local{g.LocalRank(), g.LocalSize()}, "rank %d", rank)
				sub, err := g.Split(ctx, colors[rank], -rank)
				if err != nil {
					return err
				}
				assert.Equal(t, c.sub[rank], local{sub.LocalRank(), sub.LocalSize()}, "rank %d after Split", rank)
				return errors.Join(g.Barrier(ctx), sub.Close())
			}))
		})
	}
}
