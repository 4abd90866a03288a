package allreduce_test

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

func TestAllocArguments(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 1, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		_, err := allreduce.Alloc[float64](g, 1<<61+1) // the size in bytes overflows to 8
		assert.ErrorIs(t, err, allreduce.ErrInvalid, "Alloc of 2^61+1 elements")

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
	g := joinSingle(t, shmDriver())
	defer g.Close()

	x, err := allreduce.Alloc[float32](g, 0)
	require.NoError(t, err)
	assert.NoError(t, allreduce.AllReduce(t.Context(), g, x, reduce.Sum))
	assert.NoError(t, allreduce.Free(g, x))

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

			// The group is still usable.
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
				checkFreeInUse(t, using(driver()), n)
			})
		}
	}
}

func checkFreeInUse(t *testing.T, c allreduce.Config, n int) {
	tried := make(chan struct{})
	releaseRank1 := sync.OnceFunc(func() { close(tried) })

	requireNoErrors(t, runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
		x, err := allreduce.Alloc[float32](g, n)
		if err != nil {
			return err
		}

		// Rank 1 keeps the collective from completing until rank 0 has tried to free its buffer.
		if g.Rank() == 1 {
			<-tried
			assert.NoError(t, allreduce.AllReduce(ctx, g, x, reduce.Sum))
			assert.NoError(t, g.Barrier(ctx))
			return allreduce.Free(g, x)
		}

		defer releaseRank1()
		work, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum))
		if err != nil {
			return err
		}
		err = allreduce.Free(g, x)
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		assert.ErrorContains(t, err, "in use by allreduce")

		releaseRank1()
		assert.NoError(t, work.Wait(ctx))
		assert.NoError(t, allreduce.Free(g, x))
		return g.Barrier(ctx)
	}))
}

func TestUseAfterFree(t *testing.T) {
	leak.Check(t)
	g := joinSingle(t, shmDriver())
	defer g.Close()
	x, err := allreduce.Alloc[float32](g, 100)
	require.NoError(t, err)
	neighbor, err := g.Alloc(100) // keeps the slab mapped
	require.NoError(t, err)
	defer neighbor.Close()

	require.NoError(t, allreduce.AllReduce(t.Context(), g, x, reduce.Sum), "first call, which caches the binding")
	require.NoError(t, allreduce.Free(g, x))

	err = allreduce.AllReduce(t.Context(), g, x, reduce.Sum)
	assert.ErrorIs(t, err, allreduce.ErrInvalid)
	assert.ErrorContains(t, err, "has been freed")
	assert.ErrorIs(t, allreduce.Free(g, x), allreduce.ErrInvalid, "freed twice")
}

// TestMixedSharedAndOrdinaryBuffers combines a buffer from Alloc with an ordinary slice that is
// large enough for cross-memory attach.
func TestMixedSharedAndOrdinaryBuffers(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	const n = 1 << 19
	for _, allocated := range []string{"source", "result"} {
		requireNoErrors(t, runGroup(t, 2, using(shmDriver()), func(ctx context.Context, g *allreduce.Group) error {
			arena, err := allreduce.Alloc[uint32](g, 8<<20)
			if err != nil {
				return err
			}
			defer allreduce.Free(g, arena)

			// If the offset of 5 MiB were mistaken for an address, it would point into the executable.
			const offset = (5 << 20) / 4
			src := arena[offset:][:n]
			dst := make([]uint32, n)
			if allocated == "result" {
				src, dst = dst, src
			}
			for i := range src {
				src[i] = 1
			}

			if err := allreduce.AllReduceTo(ctx, g, dst, src, reduce.Sum); err != nil {
				return err
			}
			if i := indexOfOther(dst, 2); i >= 0 {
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
	d := withPinning(inprocDriver())
	g := joinSingle(t, d)
	x := make([]float32, 1000)

	before := d.registered.Load()
	register := func(x []float32, wantRegistrations int64) *allreduce.Registration {
		t.Helper()
		r, err := allreduce.RegisterSlice(g, x)
		require.NoError(t, err)
		assert.Equal(t, wantRegistrations, d.registered.Load()-before, "registrations with the transport so far")
		return r
	}

	first := register(x, 1)
	second := register(x, 1)
	assert.NoError(t, first.Close())
	assert.ErrorIs(t, first.Close(), allreduce.ErrInvalid, "closed twice")
	third := register(x, 1) // second has kept the range registered

	part := register(x[10:20], 2)
	assert.NoError(t, part.Close())
	assert.NoError(t, second.Close())
	assert.NoError(t, third.Close())

	last := register(x, 3)
	assert.NoError(t, last.Close())
	assert.NoError(t, g.Close())
}

// TestUnregisteredBuffer uses memory from Alloc that the transport refuses to register, with src
// and dst in one allocation.
func TestUnregisteredBuffer(t *testing.T) {
	leak.Check(t)
	const n, ranks = 200_000, 3
	want := reducetest.SumOfNoise(ranks, n)
	for _, threshold := range []int{1, -1} { // register every piece, or copy every piece
		// A sub-chunk is small enough to be registered, but the allocation is not.
		c := inRankOrder(using(&pinningDriver{Driver: inprocDriver(), maxRegion: 256 << 10}))
		c.Tuning.RegisterThreshold = threshold

		requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
			x, err := allreduce.Alloc[float32](g, 2*n)
			if err != nil {
				return err
			}
			defer allreduce.Free(g, x)

			input := reducetest.Noise(g.Rank(), n)
			src, dst := x[:n], x[n:]
			copy(src, input)
			err = allreduce.AllReduceTo(ctx, g, dst, src, reduce.Sum)
			assert.True(t, reducetest.SameBits(dst, want), "threshold %d: wrong sum on rank %d", threshold, g.Rank())
			assert.True(t, reducetest.SameBits(src, input), "threshold %d: modified src on rank %d", threshold, g.Rank())
			return err
		}))
	}
}

// TestUnregisteredOnHosts runs a hierarchical AllReduce whose shared staging buffers cannot be
// registered.
func TestUnregisteredOnHosts(t *testing.T) {
	leak.Check(t)
	d := &pinningDriver{Driver: tcpDriver(), maxRegion: 256 << 10}
	requireNoErrors(t, runOnHosts(t, []int{2, 2}, inRankOrder(using(d)), func(ctx context.Context, g *allreduce.Group) error {
		return checkSumOfNoise(ctx, g, make([]float32, 200_000))
	}))
}

// TestWireTypeWithoutRegistration checks that bfloat16 partial results can be sent as float32 when
// the conversion buffer cannot be registered.
func TestWireTypeWithoutRegistration(t *testing.T) {
	leak.Check(t)
	d := withPinning(inprocDriver())
	requireNoErrors(t, runGroup(t, 3, withAlgorithm(using(d), "chain"), func(ctx context.Context, g *allreduce.Group) error {
		// All ranks get the scratch memory for an ordinary call before registrations begin to fail.
		if err := allreduce.AllReduce(ctx, g, make([]float32, 200_000), reduce.Sum); err != nil {
			return err
		}
		if err := g.Barrier(ctx); err != nil {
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
	testenv.Long(t)
	for name, configure := range sampleMap(testenv.Rand(t), 3, topologies()) {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			requireNoErrors(t, runRanks(t, configure(4, allreduce.Config{}), func(ctx context.Context, g *allreduce.Group) error {
				x, err := allreduce.Alloc[int](g, 50_000)
				if err != nil {
					return err
				}
				sub, err := g.Split(ctx, g.Rank()/3, -g.Rank()) // ranks 2, 1 and 0, and rank 3 alone
				if err != nil {
					return err
				}

				for i, group := range []*allreduce.Group{g, sub} {
					assert.NoError(t, checkSum(ctx, group, x, i+1))
					want := slices.Clone(x)
					assert.NoError(t, group.Close())
					assert.True(t, slices.Equal(x, want), "Close modified the buffer")
				}

				clear(x) // faults if the memory has been unmapped
				return allreduce.Free(g, x)
			}))
		})
	}
}

// TestAllocSurvivesShrink checks that after a rank crashes, both the buffer of the failed collective
// and a neighboring buffer work in the new group, and that the neighbor keeps its contents.
func TestAllocSurvivesShrink(t *testing.T) {
	testenv.Long(t)
	const ranks, n = 4, 10_000
	rnd := testenv.Rand(t)
	for name, configure := range sampleMap(rnd, 3, topologies()) {
		victim := rnd.IntN(ranks)
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			configs := configure(ranks, allreduce.Config{})
			clients := attachStore(configs)
			var ready sync.WaitGroup // counts the ranks that have not summed the weights
			ready.Add(ranks)

			requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
				weights, err := allreduce.Alloc[int](g, n)
				assert.NoError(t, err)
				gradients, err := allreduce.Alloc[int](g, n)
				assert.NoError(t, err)
				defer func() {
					assert.NoError(t, allreduce.Free(g, weights))
					assert.NoError(t, allreduce.Free(g, gradients))
				}()

				assert.NoError(t, checkSum(ctx, g, weights, 1))
				want := slices.Clone(weights)
				ready.Done()
				if g.Rank() == victim {
					ready.Wait()
					clients[victim].Crash()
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
				assert.NoError(t, checkSum(ctx, next, gradients, 3))
				assert.NoError(t, checkSum(ctx, next, weights, 4))
				return next.Close()
			}))
		})
	}
}

// TestAllocInConcurrentGroups runs collectives of two groups on the halves of one allocation, while
// both groups also allocate and free other memory.
func TestAllocInConcurrentGroups(t *testing.T) {
	const n = 20_000
	for name, configure := range sampleMap(testenv.Rand(t), 1, topologies()) {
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
				wg.Go(func() { sumWhileAllocating(ctx, t, g, x[:n], 0) })
				wg.Go(func() { sumWhileAllocating(ctx, t, other, x[n:], 1) })
				wg.Wait()

				// The persistent request holds x until its group is closed.
				if _, err := other.Prepare(allreduce.BroadcastRequest(x, x, 0)); err != nil {
					return err
				}
				assert.ErrorIs(t, allreduce.Free(g, x), allreduce.ErrInvalid, "Free of a buffer that another group holds")
				assert.NoError(t, other.Close())
				return allreduce.Free(g, x)
			}))
		})
	}
}

// sumWhileAllocating repeatedly sums x and a new allocation. parity, 0 or 1, makes the values in x differ
// from those of the other caller.
func sumWhileAllocating(ctx context.Context, t *testing.T, g *allreduce.Group, x []int, parity int) {
	for round := range costlyIterations(5, 50) {
		y, err := allreduce.Alloc[int](g, 1000)
		assert.NoError(t, err)
		assert.NoError(t, checkSum(ctx, g, x, 2*round+parity))
		assert.NoError(t, checkSum(ctx, g, y, round))
		assert.NoError(t, allreduce.Free(g, y))
	}
}
