package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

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

// TestRingOrder checks that RingOrder does not affect the order of blocks or of the operands of a
// non-commutative operator.
func TestRingOrder(t *testing.T) {
	leak.Check(t)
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
		if want := []int64{6, 4, 4, 4, 4}; !slices.Equal(x, want) {
			return fmt.Errorf("sum is %v, want %v", x, want)
		}
		y := []int64{int64(g.Rank() + 1)}
		if err := allreduce.AllReduce(ctx, g, y, shift); err != nil {
			return err
		}
		if y[0] != 1234 {
			return fmt.Errorf("operands were combined in the order %d, want 1234", y[0])
		}
		all := make([]int64, 4)
		if err := allreduce.AllGather(ctx, g, all, []int64{int64(g.Rank())}); err != nil {
			return err
		}
		if want := []int64{0, 1, 2, 3}; !slices.Equal(all, want) {
			return fmt.Errorf("AllGather returned %v, want rank order", all)
		}
		return nil
	}))
}

// TestNonCommutativeWithoutMesh runs a non-commutative ReduceScatter on more ranks than are fully
// connected.
func TestNonCommutativeWithoutMesh(t *testing.T) {
	leak.Check(t)
	first := reduce.Func("first", false, func(in, inout []int32) { copy(inout, in) })
	requireNoErrors(t, runGroup(t, 33, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]int32, 33*10)
		return allreduce.ReduceScatter(ctx, g, x[g.Rank()*10:][:10], x, first)
	}))
}

// TestRankOrderIgnoresTransportAndTuning checks that RankOrder always gives the result of a serial
// loop, on data whose sum depends on the order.
func TestRankOrderIgnoresTransportAndTuning(t *testing.T) {
	leak.Check(t)
	const n = 30011
	for _, ranks := range sample(testenv.Rand(t), 1, 2, 3, 5) {
		want := reducetest.SumOfNoise(ranks, n)
		for name, driver := range drivers() {
			for _, tuning := range []allreduce.Tuning{{}, {SubChunk: 1000, Depth: 1}, {SubChunk: 64 << 10, Depth: 2, Conns: 3}} {
				c := inRankOrder(using(driver()))
				c.Tuning = tuning
				results := make([][]float32, ranks)
				requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
					for range 2 {
						x := reducetest.Noise(g.Rank(), n)
						if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
							return err
						}
						results[g.Rank()] = x
					}
					return nil
				}))
				for rank, x := range results {
					if !reducetest.SameBits(x, want) {
						t.Fatalf("P=%d %s %+v: wrong sum on rank %d", ranks, name, tuning, rank)
					}
				}
			}
		}
	}
}

// TestDefaultOrderIsReproducible checks that AlgorithmOrder gives the same bits on all ranks and in
// every run, regardless of timing and of the kind of memory.
func TestDefaultOrderIsReproducible(t *testing.T) {
	leak.Check(t)
	rnd := testenv.Rand(t)
	for name, configure := range sampleMap(rnd, 2, topologies()) {
		for _, ranks := range sample(rnd, 1, 3, 4, 7) {
			sizes := sample(rnd, 2, 50, 3000, 30_011, 300_007)
			t.Run(fmt.Sprintf("%s/P=%d", name, ranks), func(t *testing.T) {
				var first sync.Map // the first result for each size
				for run := range 3 {
					requireNoErrors(t, runRanks(t, configure(ranks, allreduce.Config{}), func(ctx context.Context, g *allreduce.Group) error {
						assert.Equal(t, allreduce.AlgorithmOrder, g.Info().ReductionOrder)
						buffer, err := allreduce.Alloc[float32](g, slices.Max(sizes))
						if err != nil {
							return err
						}
						defer allreduce.Free(g, buffer)
						for _, n := range sizes {
							x := reducetest.Noise(g.Rank(), n)
							if run > g.Rank()%2 { // no ranks, then the even ones, then all
								x = append(buffer[:0], x...)
							}
							if g.Rank() == run {
								spin(time.Millisecond)
							}
							if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
								return err
							}
							want, _ := first.LoadOrStore(n, slices.Clone(x))
							assert.True(t, reducetest.SameBits(x, want.([]float32)), "run %d, rank %d, %d elements", run, g.Rank(), n)
						}
						return nil
					}))
				}
			})
		}
	}
}

// TestRingRoundsHalfTypesOnce adds a 1 from each of four ranks to a value whose next representable
// neighbor is 2 away. Rounding after each step would lose the ones that follow that value.
func TestRingRoundsHalfTypesOnce(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 5, withAlgorithm(allreduce.Config{}, "ring"), func(ctx context.Context, g *allreduce.Group) error {
		return errors.Join(checkRoundsOnce(ctx, g, reduce.NewFloat16, 2048), checkRoundsOnce(ctx, g, reduce.NewBFloat16, 256))
	}))
}

func checkRoundsOnce[T comparable](ctx context.Context, g *allreduce.Group, round func(float32) T, large float32) error {
	for _, n := range []int{25, 100_003} {
		src, dst := slices.Repeat([]T{round(1)}, n), make([]T, n)
		for i := g.Rank(); i < n; i += g.Size() {
			src[i] = round(large)
		}
		want := slices.Repeat([]T{round(large + float32(g.Size()-1))}, n)
		for _, op := range []reduce.Op{reduce.Sum, reduce.Sum.Narrow()} { // Narrow shows that the data is sensitive
			if err := allreduce.AllReduceTo(ctx, g, dst, src, op); err != nil {
				return err
			}
			if exact := slices.Equal(dst, want); exact != (op == reduce.Sum) {
				return fmt.Errorf("%v of %d %T: exact is %v, want %v", op, n, dst[0], exact, !exact)
			}
		}
	}
	return nil
}

// TestRingIsDefault checks the algorithm for a large AllReduce with one rank per host.
func TestRingIsDefault(t *testing.T) {
	leak.Check(t)
	x := make([]float32, 16<<20) // never accessed
	for _, ranks := range []int{3, 4, 8} {
		configs := shmHostConfigs([]int{0, 1, 2, 3, 4, 5, 6, 7}[:ranks], allreduce.Config{})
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
	leak.Check(t)
	first := reduce.Func("first", false, func(in, inout []int) { copy(inout, in) })
	for algorithm, supported := range map[string][]string{ // over TCP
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
	} {
		t.Run(algorithm, func(t *testing.T) {
			c := withAlgorithm(allreduce.Config{}, algorithm)
			requireNoErrors(t, runGroup(t, 3, c, func(ctx context.Context, g *allreduce.Group) error {
				x := make([]int, 30)
				for name, r := range sorted(map[string]allreduce.Request{
					"sum":             allreduce.AllReduceRequest(x, x, reduce.Sum),
					"non-commutative": allreduce.AllReduceRequest(x, x, first),
					"allgather":       allreduce.AllGatherRequest(x, make([]int, 10)),
					"broadcast":       allreduce.BroadcastRequest(x, x, 1),
				}) {
					choice, explainErr := g.Explain(r)
					_, prepareErr := g.Prepare(r)
					for _, err := range []error{explainErr, prepareErr, g.Do(ctx, r)} {
						if slices.Contains(supported, name) {
							assert.NoError(t, err, name)
							assert.Equal(t, algorithm, choice.Algorithm, name)
						} else {
							assert.ErrorIs(t, err, allreduce.ErrNotSupported, name)
							assert.ErrorContains(t, err, fmt.Sprintf("%q", algorithm), name)
						}
					}
				}
				// These calls always select their algorithms automatically.
				sub, err := g.Split(ctx, 0, 0)
				if err != nil {
					return err
				}
				_, err = allreduce.BroadcastBytes(ctx, sub, []byte("data"), 0)
				return errors.Join(err, sub.Close(), g.Barrier(ctx))
			}))
		})
	}
}

// TestRequestedRingRuns observes the algorithm through an operator that records the order of its
// operands. On a ring, each chunk starts at a different rank and visits the others in ring order.
func TestRequestedRingRuns(t *testing.T) {
	leak.Check(t)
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
		assert.ElementsMatch(t, []int{1234, 2341, 3412, 4123}, slices.Compact(x))
		return allreduce.Broadcast(ctx, g, x, 0) // not listed, so selected automatically
	}))
}
