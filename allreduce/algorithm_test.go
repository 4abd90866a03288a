package allreduce_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/reducetest"
	"github.com/ringo-ccl/ringo/internal/schedule"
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
	for _, ranks := range []int{2, 3, 5} {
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
