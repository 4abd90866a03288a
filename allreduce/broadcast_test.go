package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/reducetest"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// TestBroadcast checks every root, in place and out of place, and that src is not modified.
func TestBroadcast(t *testing.T) {
	const ranks = 3
	for name, driver := range drivers() {
		t.Run(name, func(t *testing.T) {
			requireNoErrors(t, runGroup(t, ranks, allreduce.Config{Drivers: []transport.Driver{driver()}}, func(ctx context.Context, g *allreduce.Group) error {
				for _, n := range []int{0, 1, 300, 70_000} {
					for root := range ranks {
						want := reducetest.Noise(root, n)
						x := reducetest.Noise(g.Rank(), n)
						if err := allreduce.Broadcast(ctx, g, x, root); err != nil {
							return err
						}
						src, dst := reducetest.Noise(g.Rank(), n), make([]float32, n)
						if err := allreduce.BroadcastTo(ctx, g, dst, src, root); err != nil {
							return err
						}
						if !reducetest.SameBits(x, want) || !reducetest.SameBits(dst, want) || !reducetest.SameBits(src, reducetest.Noise(g.Rank(), n)) {
							return fmt.Errorf("%d elements from rank %d: wrong result or modified src", n, root)
						}
					}
				}
				return nil
			}))
		})
	}
}

// TestExplain checks that all ranks report the same algorithm, and the requested one if there is
// one.
func TestExplain(t *testing.T) {
	for _, requested := range []string{"auto", "recursive-doubling"} {
		var selected [2]string
		base := allreduce.Config{Drivers: []transport.Driver{drivers()["tcp"]()}, Tuning: allreduce.Tuning{Algorithm: requested}}
		requireNoErrors(t, runGroup(t, len(selected), base, func(ctx context.Context, g *allreduce.Group) error {
			m := mem.Of(make([]float32, 1<<16))
			c, err := g.Explain(allreduce.Request{Collective: schedule.AllReduce, Type: reduce.Float32, Op: reduce.Sum, Dst: m, Src: m})
			if c.Reason == "" || c.CostNS <= 0 {
				return fmt.Errorf("%+v has no reason or no cost", c)
			}
			selected[g.Rank()] = c.Algorithm
			return err
		}))
		if selected[0] == "" || selected[0] != selected[1] || requested != "auto" && selected[0] != requested {
			t.Errorf("requested %s, selected %q", requested, selected)
		}
	}
}

// TestBroadcastRootReturnsEarly checks that, with shared memory, the root of a small Broadcast can
// return and overwrite its buffer before the other ranks enter.
func TestBroadcastRootReturnsEarly(t *testing.T) {
	for _, name := range []string{"shm", "inproc"} {
		t.Run(name, func(t *testing.T) {
			rootDone := make(chan struct{})
			requireNoErrors(t, runGroup(t, 3, allreduce.Config{Drivers: []transport.Driver{drivers()[name]()}}, func(ctx context.Context, g *allreduce.Group) error {
				if g.Rank() != 1 {
					select {
					case <-rootDone:
					case <-ctx.Done():
						return ctx.Err()
					}
				}
				x := reducetest.Noise(g.Rank(), 100)
				if err := allreduce.Broadcast(ctx, g, x, 1); err != nil {
					return err
				}
				if !reducetest.SameBits(x, reducetest.Noise(1, 100)) {
					return fmt.Errorf("wrong elements")
				}
				if g.Rank() == 1 {
					clear(x)
					close(rootDone)
				}
				return g.Barrier(ctx)
			}))
		})
	}
}

// TestBroadcastWithTwoRoots checks that if both ranks act as the root, at least one detects the
// mismatch by the next collective.
func TestBroadcastWithTwoRoots(t *testing.T) {
	for name, driver := range drivers() {
		for _, next := range []string{"barrier", "broadcast"} {
			if name == "tcp" && next == "broadcast" {
				continue // a rank that only sends cannot detect it
			}
			t.Run(name+"/"+next, func(t *testing.T) {
				errs := runGroup(t, 2, allreduce.Config{Drivers: []transport.Driver{driver()}}, func(ctx context.Context, g *allreduce.Group) error {
					if err := allreduce.Broadcast(ctx, g, []float32{1}, g.Rank()); err != nil {
						return err
					}
					if next == "broadcast" { // neither rank waits for the other
						return allreduce.Broadcast(ctx, g, []float32{1}, g.Rank())
					}
					return g.Barrier(ctx)
				})
				assert.ErrorIs(t, errors.Join(errs...), allreduce.ErrMismatch)
			})
		}
	}
}
