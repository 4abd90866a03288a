package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/reducetest"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

func TestAllocArguments(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 1, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if x, err := allreduce.Alloc[float64](g, 1<<61+1); !errors.Is(err, allreduce.ErrInvalid) {
			t.Errorf("Alloc of 2^61+1 elements returned %d elements, %v; want ErrInvalid", len(x), err)
		}
		x, err := allreduce.Alloc[float64](g, 100)
		if err != nil {
			return err
		}
		assert.ErrorIs(t, allreduce.Free(g, x[:10]), allreduce.ErrInvalid, "Free of part of a buffer")
		return allreduce.Free(g, x)
	}))
}

func TestAllocEmpty(t *testing.T) {
	leak.Check(t)
	g := joinSingle(t, drivers()["shm"]())
	defer g.Close()
	x, err := allreduce.Alloc[float32](g, 0)
	require.NoError(t, err)
	assert.NoError(t, errors.Join(allreduce.AllReduce(t.Context(), g, x, reduce.Sum), allreduce.Free(g, x)))
	b, err := g.Alloc(0)
	require.NoError(t, err)
	assert.NoError(t, b.Close())
	assert.ErrorIs(t, allreduce.Free(g, make([]float32, 3)), allreduce.ErrInvalid, "Free of an ordinary slice")
}

// TestAllocTooMuch checks that an impossible allocation returns an error instead of crashing.
func TestAllocTooMuch(t *testing.T) {
	for name, driver := range drivers() {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			g := joinSingle(t, driver())
			defer g.Close()
			for _, n := range []int{math.MaxInt / 1024, math.MaxInt / 2, math.MaxInt} {
				_, err := g.Alloc(n)
				assert.Error(t, err, "%d bytes", n)
			}
			x, err := allreduce.Alloc[float32](g, 100)
			require.NoError(t, err)
			assert.NoError(t, allreduce.AllReduce(t.Context(), g, x, reduce.Sum))
			assert.NoError(t, allreduce.Free(g, x))
		})
	}
}

// TestFreeInUse checks that the buffer of a started collective cannot be freed until it completes.
func TestFreeInUse(t *testing.T) {
	for name, driver := range drivers() {
		for _, n := range []int{10, 1 << 20} {
			t.Run(fmt.Sprintf("%s/n=%d", name, n), func(t *testing.T) {
				leak.Check(t)
				tried := make(chan struct{})
				requireNoErrors(t, runGroup(t, 2, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
					x, err := allreduce.Alloc[float32](g, n)
					if err != nil {
						return err
					}
					if g.Rank() == 1 { // delays the collective
						<-tried
						return errors.Join(allreduce.AllReduce(ctx, g, x, reduce.Sum), g.Barrier(ctx), allreduce.Free(g, x))
					}
					defer close(tried)
					first, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum))
					if err != nil {
						return err
					}
					if err := allreduce.Free(g, x); !errors.Is(err, allreduce.ErrInvalid) || !strings.Contains(err.Error(), "in use by allreduce") {
						t.Errorf("Free of a buffer in use: got %v, want ErrInvalid", err)
					}
					tried <- struct{}{}
					if err := errors.Join(first.Wait(ctx), allreduce.Free(g, x)); err != nil {
						return err
					}
					return g.Barrier(ctx)
				}))
			})
		}
	}
}

func TestUseAfterFree(t *testing.T) {
	leak.Check(t)
	g := joinSingle(t, drivers()["shm"]())
	defer g.Close()
	x, err := allreduce.Alloc[float32](g, 100)
	require.NoError(t, err)
	neighbor, err := g.Alloc(100) // keeps the slab mapped
	require.NoError(t, err)
	defer neighbor.Close()
	require.NoError(t, allreduce.AllReduce(t.Context(), g, x, reduce.Sum), "first call, which caches the binding")
	require.NoError(t, allreduce.Free(g, x))
	err = allreduce.AllReduce(t.Context(), g, x, reduce.Sum)
	if !errors.Is(err, allreduce.ErrInvalid) || !strings.Contains(err.Error(), "has been freed") {
		t.Error(err)
	}
	assert.ErrorIs(t, allreduce.Free(g, x), allreduce.ErrInvalid, "freed twice")
}

// TestMixedSharedAndOrdinaryBuffers combines a buffer from Alloc with an ordinary slice that is
// large enough for cross-memory attach.
func TestMixedSharedAndOrdinaryBuffers(t *testing.T) {
	leak.Check(t)
	const n = 1 << 19
	for _, allocated := range []string{"source", "result"} {
		requireNoErrors(t, runGroup(t, 2, using(drivers()["shm"]()), func(ctx context.Context, g *allreduce.Group) error {
			arena, err := allreduce.Alloc[uint32](g, 8<<20)
			if err != nil {
				return err
			}
			defer allreduce.Free(g, arena)
			// If the offset of 5 MiB were mistaken for an address, it would point into the executable.
			src, dst := arena[1<<20+1<<18:][:n], make([]uint32, n)
			if allocated == "result" {
				src, dst = dst, src
			}
			for i := range src {
				src[i] = 1
			}
			if err := allreduce.AllReduceTo(ctx, g, dst, src, reduce.Sum); err != nil {
				return err
			}
			if i := slices.IndexFunc(dst, func(v uint32) bool { return v != 2 }); i >= 0 {
				return fmt.Errorf("%s from Alloc: element %d is %d, want 2", allocated, i, dst[i])
			}
			return nil
		}))
	}
}

// TestRegister checks that registrations of the same range are reference-counted, and that a
// subrange gets its own because it may outlive the others.
func TestRegister(t *testing.T) {
	leak.Check(t)
	d := &pinningDriver{Driver: inproc.NewNetwork(inproc.Config{}), maxRegion: 1 << 30}
	requireNoErrors(t, runGroup(t, 1, using(d), func(ctx context.Context, g *allreduce.Group) error {
		x := make([]float32, 1000)
		before := d.registered.Load()
		count := func(want int64, err error) {
			t.Helper()
			if n := d.registered.Load() - before; err != nil || n != want {
				t.Errorf("registered %d times, %v; want %d", n, err, want)
			}
		}
		first, err := allreduce.RegisterSlice(g, x)
		count(1, err)
		second, err := allreduce.RegisterSlice(g, x)
		count(1, errors.Join(err, first.Close()))
		assert.ErrorIs(t, first.Close(), allreduce.ErrInvalid, "closed twice")
		third, err := allreduce.RegisterSlice(g, x)
		count(1, err)
		part, err := allreduce.RegisterSlice(g, x[10:20])
		count(2, errors.Join(err, part.Close(), second.Close(), third.Close()))
		last, err := allreduce.RegisterSlice(g, x)
		count(3, err)
		return last.Close()
	}))
}

// TestUnregisteredBuffer uses memory from Alloc that the transport refuses to register, with src
// and dst in one allocation.
func TestUnregisteredBuffer(t *testing.T) {
	leak.Check(t)
	const n, ranks = 200_000, 3
	for _, threshold := range []int{1, -1} {
		d := &pinningDriver{Driver: inproc.NewNetwork(inproc.Config{}), maxRegion: 256 << 10}
		want := reducetest.SumOfNoise(ranks, n)
		c := inRankOrder(using(d))
		c.Tuning.RegisterThreshold = threshold
		requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
			x, err := allreduce.Alloc[float32](g, 2*n)
			if err != nil {
				return err
			}
			defer allreduce.Free(g, x)
			src, dst := x[:n], x[n:]
			copy(src, reducetest.Noise(g.Rank(), n))
			err = allreduce.AllReduceTo(ctx, g, dst, src, reduce.Sum)
			if !reducetest.SameBits(dst, want) || !reducetest.SameBits(src, reducetest.Noise(g.Rank(), n)) {
				t.Errorf("threshold %d: wrong sum or modified src on rank %d", threshold, g.Rank())
			}
			return err
		}))
	}
}

// TestUnregisteredOnHosts runs a hierarchical AllReduce whose shared staging buffers cannot be
// registered.
func TestUnregisteredOnHosts(t *testing.T) {
	leak.Check(t)
	const n = 200_000
	d := &pinningDriver{Driver: tcp.New(tcp.Config{Listen: "127.0.0.1"}), maxRegion: 256 << 10}
	requireNoErrors(t, runOnHosts(t, []int{2, 2}, inRankOrder(using(d)), func(ctx context.Context, g *allreduce.Group) error {
		x := reducetest.Noise(g.Rank(), n)
		err := allreduce.AllReduce(ctx, g, x, reduce.Sum)
		if !reducetest.SameBits(x, reducetest.SumOfNoise(4, n)) {
			t.Errorf("wrong sum on rank %d", g.Rank())
		}
		return err
	}))
}

// TestWireTypeWithoutRegistration checks that bfloat16 partial results can be sent as float32 when
// the conversion buffer cannot be registered.
func TestWireTypeWithoutRegistration(t *testing.T) {
	leak.Check(t)
	d := &pinningDriver{Driver: inproc.NewNetwork(inproc.Config{}), maxRegion: 1 << 30}
	requireNoErrors(t, runGroup(t, 3, withAlgorithm(using(d), "chain"), func(ctx context.Context, g *allreduce.Group) error {
		if err := errors.Join(allreduce.AllReduce(ctx, g, make([]float32, 200_000), reduce.Sum), g.Barrier(ctx)); err != nil {
			return err
		}
		d.full.Store(true)
		x := slices.Repeat([]reduce.BFloat16{reduce.NewBFloat16(1)}, 200_000)
		if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
			return err
		}
		assert.Equal(t, float32(3), x[99_999].Float32())
		return nil
	}))
}
