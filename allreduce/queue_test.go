package allreduce_test

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestProgressWithoutWait checks that started work completes on the peer while this rank computes on
// every CPU and does not call the library.
func TestProgressWithoutWait(t *testing.T) {
	for _, n := range []int{1, 1 << 16} { // the worker starts after a delay, or at once
		var received atomic.Bool
		requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
			x := make([]float32, n)
			if g.Rank() == 1 {
				defer received.Store(true)
				return allreduce.AllReduce(ctx, g, x, reduce.Sum)
			}

			w, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum))
			if err != nil {
				return err
			}
			occupyCPUsUntil(&received)
			return w.Wait(ctx)
		}))
	}
}

func occupyCPUsUntil(done *atomic.Bool) {
	var busy sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		busy.Go(func() {
			for !done.Load() {
				continue
			}
		})
	}
	busy.Wait()
}

// TestWaitHonorsItsOwnContext checks that Wait does not get stuck running work that has another context,
// and that all waiters see the completion.
func TestWaitHonorsItsOwnContext(t *testing.T) {
	gaveUp := make(chan struct{})
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 {
			<-gaveUp
			return g.Barrier(ctx)
		}

		// The barrier cannot complete yet, so a Wait that ran it would block.
		w, err := g.Start(ctx, allreduce.BarrierRequest())
		if err != nil {
			return err
		}
		assert.ErrorIs(t, w.Wait(alreadyCanceled(ctx)), context.Canceled)

		var waiters sync.WaitGroup
		for range 3 {
			waiters.Go(func() { assert.NoError(t, w.Wait(ctx)) })
		}
		close(gaveUp)
		<-w.Done()
		waiters.Wait()
		return nil
	}))
}

// The handles come in batches, so most calls allocate nothing.
func TestStartRarelyAllocates(t *testing.T) {
	requireNoErrors(t, runGroup(t, 1, using(inprocDriver()), func(ctx context.Context, g *allreduce.Group) error {
		allocated, err := allreduce.Alloc[float32](g, 1)
		if err != nil {
			return err
		}

		for name, x := range map[string][]float32{"slice": make([]float32, 1), "Alloc": allocated} {
			allocs := testing.AllocsPerRun(200, func() {
				w, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum))
				if err == nil {
					err = w.Wait(ctx)
				}
				if err != nil {
					t.Error(err)
				}
			})
			assert.Zero(t, allocs, name)
		}
		return allreduce.Free(g, allocated)
	}))
}

func TestPersistentStartDoesNotAllocate(t *testing.T) {
	requireNoErrors(t, runGroup(t, 1, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		for _, n := range []int{1, 1 << 16} { // the worker starts after a delay, or at once
			x := make([]float32, n)
			p, err := g.Prepare(allreduce.AllReduceRequest(x, x, reduce.Sum))
			if err != nil {
				return err
			}

			allocs := testing.AllocsPerRun(200, func() {
				if err := startPersistentAndWait(ctx, p); err != nil {
					t.Error(err)
				}
			})
			assert.Zero(t, allocs, "%d elements", n)
		}
		return nil
	}))
}

// An operator that ends its goroutine aborts the group, whichever goroutine that is.
func TestOperatorCallsGoexit(t *testing.T) {
	const cause = "runtime.Goexit"
	exiting := reduce.Func("exit", true, func(_, _ []float32) { runtime.Goexit() })
	harmless := reduce.Func("exit", true, func(_, _ []float32) {})

	for _, runner := range []string{"blocking call", "Wait", "worker"} {
		t.Run(runner, func(t *testing.T) {
			leak.Check(t)
			runGroup(t, 2, using(inprocDriver()), func(ctx context.Context, g *allreduce.Group) error {
				x := make([]float32, 1<<16) // each rank needs the other's result
				if g.Rank() == 1 {
					assert.ErrorContains(t, allreduce.AllReduce(ctx, g, x, harmless), cause)
					return nil
				}

				var caller sync.WaitGroup
				if runner == "blocking call" {
					caller.Go(func() { _ = allreduce.AllReduce(ctx, g, x, exiting) })
					caller.Wait()
					assert.ErrorContains(t, g.Barrier(ctx), cause)
					return nil
				}

				var started []*allreduce.Work
				for _, r := range []allreduce.Request{allreduce.AllReduceRequest(x, x, exiting), allreduce.BarrierRequest()} {
					w, err := g.Start(ctx, r)
					if err != nil { // the worker has already run the first
						assert.ErrorContains(t, err, cause)
						break
					}
					started = append(started, w)
				}
				if runner == "Wait" {
					caller.Go(func() { _ = started[0].Wait(ctx) })
					caller.Wait()
				}
				for _, w := range started {
					<-w.Done()
					assert.ErrorContains(t, w.Wait(ctx), cause)
				}
				return nil
			})
		})
	}
}
