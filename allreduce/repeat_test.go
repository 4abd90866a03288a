package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/reducetest"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// TestPrepare checks that each run of a persistent collective uses the current contents of its
// buffers, when it is interleaved with other collectives and one rank has not prepared it.
func TestPrepare(t *testing.T) {
	leak.Check(t)
	for name, driver := range drivers() {
		for _, n := range []int{1, 3000, 300_000} {
			requireNoErrors(t, runGroup(t, 3, inRankOrder(using(driver())), func(ctx context.Context, g *allreduce.Group) error {
				x, y := make([]float32, n), make([]float32, n)
				request := allreduce.AllReduceRequest(y, x, reduce.Sum)
				run := func(ctx context.Context) error { return g.Do(ctx, request) }
				if g.Rank() != 1 {
					p, err := g.Prepare(request)
					if err != nil {
						return err
					}
					defer p.Close()
					run = p.Run
				}
				for round := range 4 {
					copy(x, reducetest.Noise(g.Rank()+round, n))
					work, err := g.Start(ctx, allreduce.AllReduceRequest(slices.Clone(x), x, reduce.Max))
					if err != nil {
						return err
					}
					if err := errors.Join(run(ctx), work.Wait(ctx)); err != nil {
						return err
					}
					want := make([]float32, n)
					for rank := range 3 {
						for i, v := range reducetest.Noise(rank+round, n) {
							want[i] += v
						}
					}
					if !reducetest.SameBits(want, y) {
						return fmt.Errorf("%s: %d elements, round %d: wrong sum on rank %d", name, n, round, g.Rank())
					}
				}
				return g.Barrier(ctx)
			}))
		}
	}
}

// TestPreparedMemory checks that buffers stay registered and cannot be freed between Prepare and
// Close.
func TestPreparedMemory(t *testing.T) {
	leak.Check(t)
	d := &pinningDriver{Driver: inproc.NewNetwork(inproc.Config{}), maxRegion: 1 << 30}
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{Drivers: []transport.Driver{d}}, func(ctx context.Context, g *allreduce.Group) error {
		_, err := g.Prepare(allreduce.Request{Collective: schedule.AllReduce})
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		b, err := g.Alloc(4 << 20)
		if err != nil {
			return err
		}
		x := mem.Bytes(make([]byte, 4<<20))
		p, err := g.Prepare(allreduce.Request{Collective: schedule.AllReduce, Type: reduce.Float32, Op: reduce.Sum, Src: x, Dst: b.Memory()})
		if err != nil {
			return err
		}
		if err := errors.Join(p.Run(ctx), g.Barrier(ctx)); err != nil {
			return err
		}
		before := d.registered.Load()
		if err := errors.Join(p.Run(ctx), p.Run(ctx), g.Barrier(ctx)); err != nil {
			return err
		}
		assert.Equal(t, before, d.registered.Load(), "registrations")
		assert.ErrorIs(t, b.Close(), allreduce.ErrInvalid)
		if err := errors.Join(p.Close(), p.Close(), b.Close()); err != nil {
			return err
		}
		assert.ErrorIs(t, p.Run(ctx), allreduce.ErrInvalid)
		return g.Barrier(ctx)
	}))
}
