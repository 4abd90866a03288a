package allreduce_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestExplain checks that all ranks report the same algorithm, and the requested one if there is
// one.
func TestExplain(t *testing.T) {
	for _, requested := range []string{"auto", "recursive-doubling"} {
		var selected [2]string // by rank
		c := withAlgorithm(allreduce.Config{}, requested)
		requireNoErrors(t, runGroup(t, len(selected), c, func(ctx context.Context, g *allreduce.Group) error {
			x := make([]float32, 1<<16)
			choice, err := g.Explain(allreduce.AllReduceRequest(x, x, reduce.Sum))
			if err != nil {
				return err
			}

			assert.NotEmpty(t, choice.Reason, requested)
			assert.Positive(t, choice.CostNS, requested)
			selected[g.Rank()] = choice.Algorithm
			return nil
		}))

		assert.NotEmpty(t, selected[0], requested)
		assert.Equal(t, selected[0], selected[1], requested)
		if requested != "auto" {
			assert.Equal(t, requested, selected[0])
		}
	}
}

// TestRingOrder checks that RingOrder does not affect the order of blocks or of the operands of a
// non-commutative operator.
func TestRingOrder(t *testing.T) {
	leak.Check(t)

	// Applied from left to right, shift appends one decimal digit per rank.
	shift := reduce.Func("shift", false, func(in, inout []int64) {
		for i := range inout {
			inout[i] += 10 * in[i]
		}
	})

	cfg := allreduce.Config{Tuning: allreduce.Tuning{RingOrder: []int{2, 0, 3, 1}}}
	requireNoErrors(t, runGroup(t, 4, cfg, func(ctx context.Context, g *allreduce.Group) error {
		x := []int64{int64(g.Rank()), 1, 1, 1, 1}
		if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
			return err
		}
		assert.Equal(t, []int64{6, 4, 4, 4, 4}, x, "sum")

		digits := []int64{int64(g.Rank() + 1)}
		if err := allreduce.AllReduce(ctx, g, digits, shift); err != nil {
			return err
		}
		assert.EqualValues(t, 1234, digits[0], "order of the operands")

		all := make([]int64, 4)
		if err := allreduce.AllGather(ctx, g, all, []int64{int64(g.Rank())}); err != nil {
			return err
		}
		assert.Equal(t, []int64{0, 1, 2, 3}, all, "order of the blocks")
		return nil
	}))
}

// TestNonCommutativeWithoutMesh runs a non-commutative ReduceScatter on more ranks than are fully
// connected.
func TestNonCommutativeWithoutMesh(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	const ranks = 33 // one more than program.MaxMeshRanks
	const block = 10
	first := reduce.Func("first", false, func(in, inout []int32) { copy(inout, in) })

	requireNoErrors(t, runGroup(t, ranks, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		all := make([]int32, ranks*block)
		own := all[g.Rank()*block:][:block]
		return allreduce.ReduceScatter(ctx, g, own, all, first)
	}))
}

// TestRankOrderIgnoresTransportAndTuning checks that RankOrder always gives the result of a serial
// loop, on data whose sum depends on the order.
func TestRankOrderIgnoresTransportAndTuning(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	const n = 30011
	tunings := []allreduce.Tuning{
		{},
		{SubChunk: 1000, Depth: 1},
		{SubChunk: 64 << 10, Depth: 2, Conns: 3},
	}

	for _, ranks := range sample(testenv.Rand(t), 1, []int{2, 3, 5}) {
		for name, driver := range drivers() {
			for _, tuning := range tunings {
				c := inRankOrder(using(driver()))
				c.Tuning = tuning
				requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
					for range 2 { // the second call finds its plan in the cache
						if err := checkSumOfNoise(ctx, g, make([]float32, n)); err != nil {
							return fmt.Errorf("P=%d %s %+v: %w", ranks, name, tuning, err)
						}
					}
					return nil
				}))
			}
		}
	}
}

// TestDefaultOrderIsReproducible checks that AlgorithmOrder gives the same bits on all ranks and in
// every run, regardless of timing and of the kind of memory.
func TestDefaultOrderIsReproducible(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	rnd := testenv.Rand(t)
	for name, configure := range sampleMap(rnd, 2, topologies()) {
		for _, ranks := range testenv.Sample(rnd, 1, []int{3, 4, 7}) {
			sizes := testenv.Sample(rnd, 2, []int{50, 3000, 30_011, 300_007})
			t.Run(fmt.Sprintf("%s/P=%d", name, ranks), func(t *testing.T) {
				var firstSums sync.Map
				for run := range 3 {
					configs := configure(ranks, allreduce.Config{})
					requireNoErrors(t, runRanks(t, configs, reproduceSums(t, run, sizes, &firstSums)))
				}
			})
		}
	}
}

// reproduceSums returns a rank body that sums noise of each size. firstSums maps each size to the first
// result of any rank in any run, which all later results must equal. The runs differ in which rank is
// late and in which ranks use memory from Alloc.
func reproduceSums(t *testing.T, run int, sizes []int, firstSums *sync.Map) rankFunc {
	return func(ctx context.Context, g *allreduce.Group) error {
		assert.Equal(t, allreduce.AlgorithmOrder, g.Info().ReductionOrder)
		late := g.Rank() == run
		useAlloc := run > g.Rank()%2 // no ranks in run 0, the even ones in run 1, and all in run 2

		allocated, err := allreduce.Alloc[float32](g, slices.Max(sizes))
		if err != nil {
			return err
		}
		defer allreduce.Free(g, allocated)

		for _, n := range sizes {
			x := reducetest.Noise(g.Rank(), n)
			if useAlloc {
				copy(allocated, x)
				x = allocated[:n]
			}
			if late {
				spin(time.Millisecond)
			}

			if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
				return err
			}
			want, _ := firstSums.LoadOrStore(n, slices.Clone(x))
			assert.True(t, reducetest.SameBits(x, want.([]float32)), "run %d, rank %d, %d elements", run, g.Rank(), n)
		}
		return nil
	}
}

// TestRingRoundsHalfTypesOnce sums, over five ranks, four ones and a value whose next representable
// neighbor is 2 away. Rounding after each step would lose the ones that follow that value.
func TestRingRoundsHalfTypesOnce(t *testing.T) {
	leak.Check(t)
	c := withAlgorithm(allreduce.Config{}, "ring")
	requireNoErrors(t, runGroup(t, 5, c, func(ctx context.Context, g *allreduce.Group) error {
		// float16 has 11 significant bits and bfloat16 has 8.
		assert.NoError(t, checkRoundsOnce(ctx, g, reduce.NewFloat16, 1<<11))
		assert.NoError(t, checkRoundsOnce(ctx, g, reduce.NewBFloat16, 1<<8))
		return nil
	}))
}

// checkRoundsOnce sums buffers in which each element is large on one rank and 1 on the others. That
// rank varies with the element, so the large value comes at every position of the ring.
func checkRoundsOnce[T comparable](ctx context.Context, g *allreduce.Group, round func(float32) T, large float32) error {
	for _, n := range []int{25, 100_003} {
		src := slices.Repeat([]T{round(1)}, n)
		for i := g.Rank(); i < n; i += g.Size() {
			src[i] = round(large)
		}
		exactSum := round(large + float32(g.Size()-1))
		want := slices.Repeat([]T{exactSum}, n)

		dst := make([]T, n)
		if err := allreduce.AllReduceTo(ctx, g, dst, src, reduce.Sum); err != nil {
			return err
		}
		if !slices.Equal(dst, want) {
			return fmt.Errorf("the sum of %d %T is not exact", n, exactSum)
		}

		// Narrow rounds after each step, and so shows that the data is sensitive to rounding.
		if err := allreduce.AllReduceTo(ctx, g, dst, src, reduce.Sum.Narrow()); err != nil {
			return err
		}
		if slices.Equal(dst, want) {
			return fmt.Errorf("the narrow sum of %d %T is exact, want rounding errors", n, exactSum)
		}
	}
	return nil
}

// TestRingIsDefault checks the algorithm for a large AllReduce with one rank per host.
func TestRingIsDefault(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	x := make([]float32, 16<<20) // never accessed
	hostOf := []int{0, 1, 2, 3, 4, 5, 6, 7}

	for _, ranks := range []int{3, 4, 8} {
		configs := shmHostConfigs(hostOf[:ranks], allreduce.Config{})
		requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
			choice, err := g.Explain(allreduce.AllReduceRequest(x, x, reduce.Sum))
			assert.Equal(t, "ring", choice.Algorithm, "%d ranks: %s", ranks, choice.Reason)
			return err
		}))
	}
}

// TestRequestedAlgorithm checks that a call either uses the requested algorithm or returns
// ErrNotSupported and leaves the group usable.
func TestRequestedAlgorithm(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	first := reduce.Func("first", false, func(in, inout []int) { copy(inout, in) })

	// The requests below that each algorithm can run over TCP.
	supportedBy := map[string][]string{
		"ring":                 {"sum", "allgather"},
		"chain":                {"sum", "non-commutative"},
		"flat":                 {"sum", "non-commutative", "allgather", "broadcast"},
		"pairwise":             {"sum", "non-commutative", "allgather"},
		"recursive-doubling":   {"sum"},
		"halving-doubling":     {"sum"},
		"double-tree":          {"sum", "broadcast"},
		"binomial":             {"broadcast"},
		"scatter-allgather":    {"broadcast"},
		"direct":               nil,
		"hierarchical":         nil,
		"hierarchical-ordered": nil,
	}

	for algorithm, supported := range supportedBy {
		t.Run(algorithm, func(t *testing.T) {
			c := withAlgorithm(allreduce.Config{}, algorithm)
			requireNoErrors(t, runGroup(t, 3, c, func(ctx context.Context, g *allreduce.Group) error {
				x := make([]int, 30)
				requests := map[string]allreduce.Request{
					"sum":             allreduce.AllReduceRequest(x, x, reduce.Sum),
					"non-commutative": allreduce.AllReduceRequest(x, x, first),
					"allgather":       allreduce.AllGatherRequest(x, make([]int, 10)),
					"broadcast":       allreduce.BroadcastRequest(x, x, 1),
				}
				for name, r := range sorted(requests) {
					choice, explainErr := g.Explain(r)
					_, prepareErr := g.Prepare(r)
					doErr := g.Do(ctx, r)

					for _, err := range []error{explainErr, prepareErr, doErr} {
						if slices.Contains(supported, name) {
							assert.NoError(t, err, name)
							assert.Equal(t, algorithm, choice.Algorithm, name)
						} else {
							assert.ErrorIs(t, err, allreduce.ErrNotSupported, name)
							assert.ErrorContains(t, err, fmt.Sprintf("%q", algorithm), name)
						}
					}
				}
				return runCallsThatIgnoreAlgorithm(ctx, g)
			}))
		})
	}
}

// runCallsThatIgnoreAlgorithm runs Split, BroadcastBytes, AllGatherBytes and Barrier, which always
// select their algorithms automatically.
func runCallsThatIgnoreAlgorithm(ctx context.Context, g *allreduce.Group) error {
	sub, err := g.Split(ctx, 0, 0)
	if err != nil {
		return err
	}

	_, err = allreduce.BroadcastBytes(ctx, sub, []byte("data"), 0)
	closeErr := sub.Close()
	if err != nil {
		return err
	}
	if closeErr != nil {
		return closeErr
	}

	if _, err := allreduce.AllGatherBytes(ctx, g, make([]byte, g.Rank())); err != nil {
		return err
	}
	return g.Barrier(ctx)
}

// TestRequestedRingRuns observes the algorithm through an operator that records the order of its
// operands. On a ring, each chunk starts at a different rank and visits the others in ring order.
func TestRequestedRingRuns(t *testing.T) {
	leak.Check(t)

	// Each rank contributes one digit, which record appends to the partial result. The operator is
	// declared commutative so that the ring may run it, and thus gets its operands in either order.
	record := reduce.Func("append digit", true, func(in, inout []int) {
		for i := range inout {
			partial, digit := in[i], inout[i]
			if digit > 9 {
				partial, digit = digit, partial
			}
			inout[i] = 10*partial + digit
		}
	})

	c := withAlgorithm(allreduce.Config{}, "allreduce:ring")
	requireNoErrors(t, runGroup(t, 4, c, func(ctx context.Context, g *allreduce.Group) error {
		x := slices.Repeat([]int{g.Rank() + 1}, 4096)
		if err := allreduce.AllReduce(ctx, g, x, record); err != nil {
			return err
		}
		orderByChunk := slices.Compact(x)
		assert.ElementsMatch(t, []int{1234, 2341, 3412, 4123}, orderByChunk)

		return allreduce.Broadcast(ctx, g, x, 0) // not listed, so selected automatically
	}))
}
