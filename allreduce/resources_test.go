package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestSteadyStateAllocatesNothing checks repeated collectives on registered memory.
func TestSteadyStateAllocatesNothing(t *testing.T) {
	leak.Check(t)
	const rounds = 50
	large := 1 << 20
	if testing.Short() {
		large /= 4
	}
	rnd := testenv.Rand(t)
	for name, driver := range sampleMap(rnd, 1, drivers()) {
		for _, n := range []int{1, large} {
			t.Run(fmt.Sprintf("%s/n=%d", name, n), func(t *testing.T) {
				measured := make(chan struct{})
				requireNoErrors(t, runGroup(t, 2, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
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
						<-measured // Close allocates
						return err
					}
					defer close(measured)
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
	cfg := allreduce.Config{Tuning: allreduce.Tuning{Conns: 2}}
	requireNoErrors(t, runGroup(t, 2, cfg, func(ctx context.Context, g *allreduce.Group) error {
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

// TestBuffersAreNotRetained checks that a group keeps only the most recent buffers reachable.
func TestBuffersAreNotRetained(t *testing.T) {
	const calls = 40
	requireNoErrors(t, runGroup(t, 2, using(drivers()["inproc"]()), func(ctx context.Context, g *allreduce.Group) error {
		var collected atomic.Int32
		for n := 1; n <= calls; n++ {
			x := make([]float32, 1<<16) // the collective uses only a small part
			runtime.AddCleanup(&x[0], func(int) { collected.Add(1) }, 0)
			assert.NoError(t, allreduce.AllGather(ctx, g, make([]float32, 2*n), x[:n]))
		}
		assert.Eventually(t, func() bool { runtime.GC(); return collected.Load() >= calls-2 }, 10*time.Second, time.Millisecond)
		return nil
	}))
}

// TestStats checks the bytes and times of each pipeline stage. Each of the two ranks reduces half
// of the buffer.
func TestStats(t *testing.T) {
	const n = 1 << 18
	cfg := allreduce.Config{Tuning: allreduce.Tuning{CollectStats: true}}
	requireNoErrors(t, runGroup(t, 2, cfg, func(ctx context.Context, g *allreduce.Group) error {
		g.Stats()
		x := reducetest.Noise(g.Rank(), n)
		if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
			return err
		}
		s := g.Stats()
		wantBytes := map[string]int64{"register": 0, "copy": 0, "send": 4 * n, "receive": 4 * n, "reduce": 2 * n, "deregister": 0}
		for stage, want := range wantBytes {
			for i, bytes := range s.Bytes {
				if observe.Stage(i).String() == stage && (bytes != want || (s.Time[i] > 0) != (want > 0) || s.Time[i] > s.Busy) {
					t.Errorf("%s: %d bytes in %v of %v, want %d", stage, bytes, s.Time[i], s.Busy, want)
				}
			}
		}
		var seen [len(s.Bytes)]int64
		for _, span := range s.Last.Spans {
			seen[span.Stage] += int64(span.Bytes)
			if span.Start < 0 || span.End < span.Start || span.End.Sub(span.Start) > s.Time[span.Stage] {
				t.Errorf("%+v is not within %v", span, s.Time[span.Stage])
			}
		}
		assert.Equal(t, s.Bytes, seen, "bytes in the timeline")
		if o := s.Overlap(); o <= 0 || o > 1 {
			t.Errorf("overlap is %v, want a value in (0, 1]", o)
		}
		if again := g.Stats(); again.Busy != 0 || again.Last != nil {
			t.Errorf("second call returned %+v, want no measurements", again)
		}
		return nil
	}))
}
