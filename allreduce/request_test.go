package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

func TestStart(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		var started []*allreduce.Work
		var xs [][]float64
		for i := range 5 {
			x := []float64{float64(i), 1}
			work, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum))
			if err != nil {
				return err
			}
			started, xs = append(started, work), append(xs, x)
		}
		if err := g.Barrier(ctx); err != nil { // queued behind the started requests
			return err
		}
		for i, work := range started {
			if err := work.Wait(ctx); err != nil {
				return err
			}
			if want := []float64{float64(3 * i), 3}; !slices.Equal(xs[i], want) {
				return fmt.Errorf("operation %d: got %v, want %v", i, xs[i], want)
			}
		}
		return nil
	}))
}

// TestPrepare checks that each run of a persistent collective uses the current contents of its
// buffers, when it is interleaved with other collectives and one rank has not prepared it.
func TestPrepare(t *testing.T) {
	leak.Check(t)
	for name, driver := range sampleMap(testenv.Rand(t), 1, drivers()) {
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
	requireNoErrors(t, runGroup(t, 2, using(d), func(ctx context.Context, g *allreduce.Group) error {
		_, err := g.Prepare(allreduce.Request{Collective: schedule.AllReduce})
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		b, err := g.Alloc(4 << 20)
		if err != nil {
			return err
		}
		x := mem.Bytes(make([]byte, 4<<20))
		p, err := g.Prepare(allreduce.Request{
			Collective: schedule.AllReduce, Type: reduce.Float32, Op: reduce.Sum, Src: x, Dst: b.Memory(),
		})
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

// incomparableContext panics if it is compared with ==.
type incomparableContext struct {
	context.Context
	_ []string
}

func TestIncomparableContext(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		for range 20 {
			if err := g.Barrier(incomparableContext{Context: ctx}); err != nil {
				return err
			}
		}
		return nil
	}))
}

// TestQueuedCallHonorsContext checks that canceling a queued call aborts the group.
func TestQueuedCallHonorsContext(t *testing.T) {
	leak.Check(t)
	done := make(chan struct{})
	errs := runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 { // never enters the collective
			<-done
			return nil
		}
		defer close(done)
		x := []float32{1}
		if _, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum)); err != nil {
			return err
		}
		ctx, cancel := context.WithCancel(ctx)
		cancel()
		return g.Barrier(ctx)
	})
	if !errors.Is(errs[0], allreduce.ErrAborted) || !strings.Contains(errs[0].Error(), "context canceled") {
		t.Fatal(errs[0])
	}
}

// TestCancelQueuedCall checks that a canceled call returns even though the call ahead of it is
// blocked in an operator.
func TestCancelQueuedCall(t *testing.T) {
	leak.Check(t)
	inside, resume := make(chan struct{}), make(chan struct{})
	errs := runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]float32, 10)
		if g.Rank() == 1 {
			return allreduce.AllReduce(ctx, g, x, reduce.Func("slow", true, func(in, inout []float32) {}))
		}
		slow := reduce.Func("slow", true, func(in, inout []float32) {
			close(inside)
			select {
			case <-resume:
			case <-ctx.Done():
				t.Error("the canceled call waited for the running one")
			}
		})
		first, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, slow))
		if err != nil {
			return err
		}
		<-inside
		canceled, cancel := context.WithCancel(ctx)
		cancel()
		err = g.Barrier(canceled)
		close(resume)
		_ = first.Wait(ctx) // may succeed or fail
		return err
	})
	if !errors.Is(errs[0], allreduce.ErrAborted) || !strings.Contains(errs[0].Error(), "context canceled") {
		t.Error(errs[0])
	}
}

// hookContext calls onDone whenever its Done method is called.
type hookContext struct {
	context.Context
	onDone func()
}

func (p hookContext) Done() <-chan struct{} {
	p.onDone()
	return p.Context.Done()
}

// TestCompletionWinsOverCancel checks that a queued call that has completed does not abort the
// group if its context is canceled at the same time.
func TestCompletionWinsOverCancel(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 1, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]float32, 1<<20)
		for range 20 { // select chooses at random
			if _, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum)); err != nil {
				return err
			}
			callCtx, cancel := context.WithCancel(ctx)
			if err := g.Barrier(hookContext{callCtx, func() {
				if next, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum)); err == nil {
					<-next.Done()
				}
				cancel()
			}}); err != nil {
				return err
			}
		}
		return nil
	}))
}

// TestOperatorCallsGroup checks that an operator that calls its own group gets an error instead of
// deadlocking, and that the collective completes.
func TestOperatorCallsGroup(t *testing.T) {
	for name, driver := range drivers() {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			requireNoErrors(t, runGroup(t, 2, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
				b, err := g.Alloc(100)
				if err != nil {
					return err
				}
				r, err := allreduce.RegisterSlice(g, make([]float32, 100))
				if err != nil {
					return err
				}
				called := false
				op := reduce.Func("reentrant", true, func(in, inout []float32) {
					for method, call := range groupCalls(context.Background(), g, b, r) {
						if err := call(); !errors.Is(err, allreduce.ErrInvalid) && method != "accessors" {
							t.Errorf("%s: %v, want ErrInvalid", method, err)
						}
					}
					if err := g.Close(); !errors.Is(err, allreduce.ErrInvalid) || !strings.Contains(err.Error(), "operator") {
						t.Errorf("Close: %v, want ErrInvalid about the operator", err)
					}
					called = true
				})
				x := make([]float32, 10)
				if err := allreduce.AllReduce(ctx, g, x, op); err != nil {
					return err
				}
				if !called && g.Rank() == 0 {
					return errors.New("the operator was not called")
				}
				// The request that the operator started runs now, on both ranks.
				return errors.Join(g.Barrier(ctx), b.Close(), r.Close())
			}))
		})
	}
}

// TestOperatorCallsAnotherGroup checks that the deadlock check applies only to the operator's own
// group.
func TestOperatorCallsAnotherGroup(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		other, err := g.Split(ctx, 0, 0)
		if err != nil {
			return err
		}
		defer other.Close()
		busy, called := make(chan struct{}), make(chan struct{})
		x, y := make([]float32, 10), make([]float32, 10)
		running, err := other.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Func("slow", true, func(in, inout []float32) {
			close(busy)
			<-called
		})))
		if err != nil {
			return err
		}
		<-busy
		err = allreduce.AllReduce(ctx, g, y, reduce.Func("reentrant", true, func(in, inout []float32) {
			later, err := other.Start(ctx, allreduce.AllReduceRequest(y[:0], y[:0], reduce.Sum))
			canceled, cancel := context.WithCancel(ctx)
			cancel()
			if err = errors.Join(err, later.Wait(canceled)); !errors.Is(err, context.Canceled) {
				t.Errorf("Wait in the operator: got %v, want context.Canceled", err)
			}
			close(called)
		}))
		return errors.Join(err, running.Wait(ctx), other.Barrier(ctx))
	}))
}

// runOrStart runs p with Run if i is even, and with Start and Wait otherwise.
func runOrStart(ctx context.Context, p *allreduce.Persistent, i int) error {
	if i%2 == 0 {
		return p.Run(ctx)
	}
	work, err := p.Start(ctx)
	if err != nil {
		return err
	}
	return work.Wait(ctx)
}

func TestPersistentBarrier(t *testing.T) {
	const ranks = 3
	for name, launch := range launchers() {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			var entered atomic.Int64
			tried := make(chan struct{})
			requireNoErrors(t, launch(t, ranks, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
				p, err := g.Prepare(allreduce.BarrierRequest())
				if err != nil {
					return err
				}
				for round := 1; round <= 10; round++ {
					entered.Add(1)
					assert.NoError(t, runOrStart(ctx, p, round+g.Rank()))
					assert.GreaterOrEqual(t, entered.Load(), int64(ranks*round), "left barrier %d early", round)
				}
				if g.Rank() == 0 {
					work, err := p.Start(ctx)
					assert.ErrorIs(t, p.Close(), allreduce.ErrInvalid, "Close before the run has completed")
					if close(tried); err != nil {
						return err
					}
					assert.NoError(t, work.Wait(ctx))
				} else {
					<-tried
					assert.NoError(t, g.Barrier(ctx))
				}
				assert.NoError(t, p.Close())
				for i := range 2 {
					assert.ErrorIs(t, runOrStart(ctx, p, i), allreduce.ErrInvalid, "run after Close")
				}
				return g.Barrier(ctx)
			}))
		})
	}
}

// TestPersistentBatch passes data around a ring, one hop per run.
func TestPersistentBatch(t *testing.T) {
	const ranks, n = 3, 70_000
	for name, launch := range launchers() {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			requireNoErrors(t, launch(t, ranks, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
				behind := func(hops int) int { return (g.Rank() + ranks - hops) % ranks }
				out := reducetest.Noise(g.Rank(), n)
				in, err := allreduce.Alloc[float32](g, n)
				if err != nil {
					return err
				}
				_, err = g.Prepare(allreduce.Batch(allreduce.BarrierRequest()))
				assert.ErrorIs(t, err, allreduce.ErrInvalid, "collective in a batch")
				p, err := g.Prepare(allreduce.Batch(allreduce.SendRequest(out, behind(-1)), allreduce.RecvRequest(in, behind(1))))
				if err != nil {
					return err
				}
				for hop := 1; hop <= ranks; hop++ {
					assert.NoError(t, runOrStart(ctx, p, hop+g.Rank()))
					assert.True(t, reducetest.SameBits(in, reducetest.Noise(behind(hop), n)), "rank %d, hop %d", g.Rank(), hop)
					copy(out, in)
				}
				assert.ErrorIs(t, allreduce.Free(g, in), allreduce.ErrInvalid, "Free before Close")
				assert.NoError(t, p.Close())
				assert.ErrorIs(t, p.Run(ctx), allreduce.ErrInvalid, "Run after Close")
				return allreduce.Free(g, in)
			}))
		})
	}
}

// TestStartRejectsInvalidOperator checks that Start, rather than Wait, reports an operator that is
// not defined for the element type.
func TestStartRejectsInvalidOperator(t *testing.T) {
	requireNoErrors(t, runGroup(t, 1, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]complex64, 1)
		for _, op := range []reduce.Op{{}, reduce.Max, reduce.Func("ints", true, func(_, _ []int) {})} {
			_, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, op))
			assert.ErrorIs(t, err, allreduce.ErrInvalid, "operator %v", op)
		}
		return g.Barrier(ctx)
	}))
}
