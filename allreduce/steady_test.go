package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"testing"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// TestSteadyStateAllocatesNothing checks repeated collectives on registered memory.
func TestSteadyStateAllocatesNothing(t *testing.T) {
	leak.Check(t)
	const rounds = 50
	for name, driver := range drivers() {
		for _, n := range []int{1, 1 << 20} {
			t.Run(fmt.Sprintf("%s/n=%d", name, n), func(t *testing.T) {
				requireNoErrors(t, runGroup(t, 2, allreduce.Config{Drivers: []transport.Driver{driver()}}, func(ctx context.Context, g *allreduce.Group) error {
					x := make([]float32, n)
					reg, err := allreduce.RegisterSlice(g, x)
					if err != nil {
						return err
					}
					defer reg.Close()
					block := x[g.Rank()*(n/2):][:n/2]
					once := func() {
						if err == nil {
							err = allreduce.AllReduce(ctx, g, x, reduce.Max)
						}
						if err == nil { // alternate between two plans
							err = allreduce.ReduceScatter(ctx, g, block, x[:n/2*2], reduce.Max)
						}
					}
					for range 20 { // warm up until the copy strategy is tuned
						once()
					}
					if g.Rank() == 1 {
						for range rounds + 1 { // AllocsPerRun has one warm-up
							once()
						}
						return err
					}
					if a := testing.AllocsPerRun(rounds, once); a != 0 && !testenv.Race {
						return fmt.Errorf("%v allocations per round on both ranks together, want 0", a)
					}
					return err
				}))
			})
		}
	}
}

// TestGoroutineCountIsConstant checks that the number of goroutines during a collective does not
// depend on the message size.
func TestGoroutineCountIsConstant(t *testing.T) {
	leak.Check(t)
	var peak atomic.Int64
	count := reduce.Func("count", true, func(in, inout []float32) {
		if n := int64(runtime.NumGoroutine()); n > peak.Load() {
			peak.Store(n)
		}
	})
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{Tuning: allreduce.Tuning{Conns: 2}}, func(ctx context.Context, g *allreduce.Group) error {
		var first int64
		for _, n := range []int{2, 1 << 22} {
			if err := errors.Join(allreduce.AllReduce(ctx, g, make([]float32, n), count), g.Barrier(ctx)); err != nil {
				return err
			}
			if first == 0 {
				first = peak.Load()
			}
		}
		if last := peak.Load(); last > first {
			return fmt.Errorf("%d goroutines at 16 MiB, %d at 8 bytes", last, first)
		}
		return g.Barrier(ctx)
	}))
}
