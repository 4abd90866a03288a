package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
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

// TestAllocOutlivesGroup uses memory in a subgroup after the allocating group is closed, and frees it
// after all groups are closed.
func TestAllocOutlivesGroup(t *testing.T) {
	for name, configure := range sampleMap(testenv.Rand(t), 3, topologies()) {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			requireNoErrors(t, runRanks(t, configure(4, allreduce.Config{}), func(ctx context.Context, g *allreduce.Group) error {
				x, err := allreduce.Alloc[int](g, 50_000)
				if err != nil {
					return err
				}
				sub, err := g.Split(ctx, g.Rank()/3, -g.Rank())
				if err != nil {
					return err
				}
				for i, group := range []*allreduce.Group{g, sub} {
					assert.NoError(t, checkSum(ctx, group, x, i+1))
					want := slices.Clone(x)
					assert.NoError(t, group.Close())
					assert.True(t, slices.Equal(x, want), "Close modified the buffer")
				}
				clear(x)
				return allreduce.Free(g, x)
			}))
		})
	}
}

// TestAllocSurvivesShrink checks that after a rank crashes, both the buffer of the failed collective
// and a neighboring buffer work in the new group, and that the neighbor keeps its contents.
func TestAllocSurvivesShrink(t *testing.T) {
	const ranks, n = 4, 10_000
	rnd := testenv.Rand(t)
	for name, configure := range sampleMap(rnd, 3, topologies()) {
		victim := rnd.IntN(ranks)
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			store, configs := rendezvous.NewMemory(), configure(ranks, allreduce.Config{})
			var crash func()
			for rank := range configs {
				client := store.Client()
				if configs[rank].Store = client; rank == victim {
					crash = client.Crash
				}
			}
			var ready sync.WaitGroup
			ready.Add(ranks)
			requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
				weights, err1 := allreduce.Alloc[int](g, n)
				gradients, err2 := allreduce.Alloc[int](g, n)
				defer func() { assert.NoError(t, errors.Join(allreduce.Free(g, weights), allreduce.Free(g, gradients))) }()
				assert.NoError(t, errors.Join(err1, err2, checkSum(ctx, g, weights, 1)))
				want := slices.Clone(weights)
				if ready.Done(); g.Rank() == victim {
					ready.Wait()
					crash()
					return nil
				}
				assert.ErrorAs(t, checkSum(ctx, g, gradients, 2), new(*allreduce.RankError))
				next, err := g.Shrink(ctx)
				if err != nil {
					return err
				}
				assert.NoError(t, g.Close())
				assert.Equal(t, ranks-1, next.Size())
				assert.True(t, slices.Equal(weights, want), "the failure modified an unrelated buffer")
				return errors.Join(checkSum(ctx, next, gradients, 3), checkSum(ctx, next, weights, 4), next.Close())
			}))
		})
	}
}

// TestAllocInConcurrentGroups runs collectives of two groups on the halves of one allocation, while
// both groups also allocate and free other memory.
func TestAllocInConcurrentGroups(t *testing.T) {
	const n = 20_000
	for name, configure := range sampleMap(testenv.Rand(t), 3, topologies()) {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			requireNoErrors(t, runRanks(t, configure(3, allreduce.Config{}), func(ctx context.Context, g *allreduce.Group) error {
				x, err := allreduce.Alloc[int](g, 2*n)
				if err != nil {
					return err
				}
				other, err := g.Split(ctx, 0, -g.Rank())
				if err != nil {
					return err
				}
				var wg sync.WaitGroup
				for i, group := range []*allreduce.Group{g, other} {
					wg.Go(func() {
						for round := range iterations(5, 50) {
							y, err := allreduce.Alloc[int](group, 1000)
							assert.NoError(t, err)
							assert.NoError(t, checkSum(ctx, group, x[i*n:][:n], 2*round+i))
							assert.NoError(t, errors.Join(checkSum(ctx, group, y, round), allreduce.Free(group, y)))
						}
					})
				}
				wg.Wait()
				if _, err := other.Prepare(allreduce.BroadcastRequest(x, x, 0)); err != nil {
					return err
				}
				assert.ErrorIs(t, allreduce.Free(g, x), allreduce.ErrInvalid, "Free of a buffer that another group holds")
				return errors.Join(other.Close(), allreduce.Free(g, x))
			}))
		})
	}
}
