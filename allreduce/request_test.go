package allreduce_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestStart queues several collectives, and a blocking one behind them.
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
			started = append(started, work)
			xs = append(xs, x)
		}

		if err := g.Barrier(ctx); err != nil {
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
				if err := checkPreparedSum(ctx, g, n); err != nil {
					return fmt.Errorf("%s, %d elements: %w", name, n, err)
				}
				return g.Barrier(ctx)
			}))
		}
	}
}

func checkPreparedSum(ctx context.Context, g *allreduce.Group, n int) error {
	src := make([]float32, n)
	dst := make([]float32, n)
	request := allreduce.AllReduceRequest(dst, src, reduce.Sum)

	runSum := func(ctx context.Context) error { return g.Do(ctx, request) }
	if g.Rank() != 1 {
		p, err := g.Prepare(request)
		if err != nil {
			return err
		}
		defer p.Close()
		runSum = p.Run
	}

	for round := range 4 {
		input := func(rank int) []float32 { return reducetest.Noise(rank+round, n) }
		copy(src, input(g.Rank()))

		other, err := g.Start(ctx, allreduce.AllReduceRequest(slices.Clone(src), src, reduce.Max))
		if err != nil {
			return err
		}
		if err := runSum(ctx); err != nil {
			return err
		}
		if err := other.Wait(ctx); err != nil {
			return err
		}

		want := make([]float32, n)
		for rank := range g.Size() {
			addTo(input(rank), want)
		}
		if !reducetest.SameBits(dst, want) {
			return fmt.Errorf("round %d: wrong sum", round)
		}
	}
	return nil
}

// TestPreparedMemory checks that buffers stay registered and cannot be freed between Prepare and
// Close.
func TestPreparedMemory(t *testing.T) {
	leak.Check(t)
	d := withPinning(inprocDriver())
	requireNoErrors(t, runGroup(t, 2, using(d), func(ctx context.Context, g *allreduce.Group) error {
		_, err := g.Prepare(allreduce.Request{Collective: allreduce.CollectiveAllReduce})
		assert.ErrorIs(t, err, allreduce.ErrInvalid, "no type and no operator")

		dst, err := g.Alloc(4 << 20)
		if err != nil {
			return err
		}
		p, err := g.Prepare(allreduce.Request{
			Collective: allreduce.CollectiveAllReduce,
			Type:       reduce.Float32,
			Op:         reduce.Sum,
			Src:        mem.Bytes(make([]byte, 4<<20)),
			Dst:        dst.Memory(),
		})
		if err != nil {
			return err
		}

		// The first run may register scratch memory. The ranks share the counter, hence the barriers.
		assert.NoError(t, p.Run(ctx))
		assert.NoError(t, g.Barrier(ctx))
		before := d.registered.Load()
		assert.NoError(t, p.Run(ctx))
		assert.NoError(t, p.Run(ctx))
		assert.NoError(t, g.Barrier(ctx))
		assert.Equal(t, before, d.registered.Load(), "registrations")

		assert.ErrorIs(t, dst.Close(), allreduce.ErrInvalid, "freeing a prepared buffer")
		assert.NoError(t, p.Close())
		assert.NoError(t, p.Close(), "second Close")
		assert.NoError(t, dst.Close())
		assert.ErrorIs(t, p.Run(ctx), allreduce.ErrInvalid, "Run after Close")
		return g.Barrier(ctx)
	}))
}

// incomparableContext panics if it is compared with ==.
type incomparableContext struct {
	context.Context
	_ []string
}

// TestIncomparableContext checks that a call never compares its context with that of an earlier call.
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
		return g.Barrier(alreadyCanceled(ctx)) // queued behind the AllReduce
	})

	assert.ErrorIs(t, errs[0], allreduce.ErrAborted)
	assert.ErrorContains(t, errs[0], "context canceled")
}

// TestCancelQueuedCall checks that a canceled call returns even though the call ahead of it is
// blocked in an operator.
func TestCancelQueuedCall(t *testing.T) {
	leak.Check(t)
	inside := make(chan struct{})
	resume := make(chan struct{})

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
		err = g.Barrier(alreadyCanceled(ctx))
		close(resume)
		_ = first.Wait(ctx) // may succeed or fail
		return err
	})

	assert.ErrorIs(t, errs[0], allreduce.ErrAborted)
	assert.ErrorContains(t, errs[0], "context canceled")
}

// A hookContext calls a hook at the start of Done, Err and Deadline. Any of the hooks may be nil.
type hookContext struct {
	context.Context
	onDone, onErr, onDeadline func()
}

func (c hookContext) Done() <-chan struct{} {
	if c.onDone != nil {
		c.onDone()
	}
	return c.Context.Done()
}

func (c hookContext) Err() error {
	if c.onErr != nil {
		c.onErr()
	}
	return c.Context.Err()
}

func (c hookContext) Deadline() (time.Time, bool) {
	if c.onDeadline != nil {
		c.onDeadline()
	}
	return c.Context.Deadline()
}

// TestCompletionWinsOverCancel checks that a queued call that has completed does not abort the
// group if its context is canceled at the same time.
func TestCompletionWinsOverCancel(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 1, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]float32, 1<<20)
		sum := allreduce.AllReduceRequest(x, x, reduce.Sum)

		for range 20 { // select chooses at random between the two events
			// This request makes the barrier go through the queue.
			if _, err := g.Start(ctx, sum); err != nil {
				return err
			}

			// The queued barrier calls Done before it begins to wait. The hook makes both events happen by
			// then: the barrier is complete once a later request is.
			callCtx, cancel := context.WithCancel(ctx)
			completeAndCancel := func() {
				if later, err := g.Start(ctx, sum); err == nil {
					<-later.Done()
				}
				cancel()
			}
			if err := g.Barrier(hookContext{Context: callCtx, onDone: completeAndCancel}); err != nil {
				return err
			}
		}
		return nil
	}))
}

// TestOperatorCallsGroup checks that an operator can make those calls of its own group that do not communicate.
func TestOperatorCallsGroup(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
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
			checkCallsFromOperator(t, g, b, r)
			called = true
		})
		if err := allreduce.AllReduce(ctx, g, make([]float32, 10), op); err != nil {
			return err
		}
		if g.Rank() == 0 {
			assert.True(t, called, "the operator was not called")
		}

		assert.NoError(t, g.Barrier(ctx))
		assert.NoError(t, b.Close())
		return r.Close()
	}))
}

func checkCallsFromOperator(t *testing.T, g *allreduce.Group, b *allreduce.Buffer, r *allreduce.Registration) {
	for method, call := range groupCalls(context.Background(), g, b, r) {
		switch method {
		case "Buffer.Close", "Registration.Close": // they succeed only once, after the collective
		case "Alloc", "Register", "Explain", "accessors": // they do not wait for the running collective
			assert.NoError(t, call(), method)
		}
	}
}

func TestOperatorCallsAnotherGroup(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		other, err := g.Split(ctx, 0, 0)
		if err != nil {
			return err
		}
		defer other.Close()

		// Keep the other group inside an operator, on another goroutine.
		busy := make(chan struct{})
		called := make(chan struct{})
		slow := reduce.Func("slow", true, func(in, inout []float32) {
			close(busy)
			<-called
		})
		x := make([]float32, 10)
		running, err := other.Start(ctx, allreduce.AllReduceRequest(x, x, slow))
		if err != nil {
			return err
		}
		<-busy

		y := make([]float32, 10)
		callOther := reduce.Func("reentrant", true, func(in, inout []float32) {
			defer close(called)
			later, err := other.Start(ctx, allreduce.AllReduceRequest(y[:0], y[:0], reduce.Sum))
			if assert.NoError(t, err) {
				assert.ErrorIs(t, later.Wait(alreadyCanceled(ctx)), context.Canceled, "Wait in the operator")
			}
		})
		assert.NoError(t, allreduce.AllReduce(ctx, g, y, callOther))

		assert.NoError(t, running.Wait(ctx))
		return other.Barrier(ctx)
	}))
}

// runOrStart runs p with Run if i is even, and with Start and Wait otherwise. Callers add the rank to i,
// so that the ranks use different ways in the same run.
func runOrStart(ctx context.Context, p *allreduce.Persistent, i int) error {
	if i%2 == 0 {
		return p.Run(ctx)
	}
	return startPersistentAndWait(ctx, p)
}

// TestPersistentBarrier checks that every run waits for all ranks, and when a Persistent may be closed.
func TestPersistentBarrier(t *testing.T) {
	for name, launch := range sampleLaunchers(t, launchers()) {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			checkPersistentBarrier(t, launch)
		})
	}
}

func checkPersistentBarrier(t *testing.T, launch launcher) {
	const ranks = 3
	var entered atomic.Int64 // over all ranks and rounds
	triedClose := make(chan struct{})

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

		// The other ranks keep rank 0's next run from completing until it has tried to close p.
		if g.Rank() == 0 {
			work, err := p.Start(ctx)
			assert.ErrorIs(t, p.Close(), allreduce.ErrInvalid, "Close before the run has completed")
			close(triedClose)
			if err != nil {
				return err
			}
			assert.NoError(t, work.Wait(ctx))
		} else {
			<-triedClose
			assert.NoError(t, g.Barrier(ctx))
		}

		assert.NoError(t, p.Close())
		assert.ErrorIs(t, p.Run(ctx), allreduce.ErrInvalid, "Run after Close")
		assert.ErrorIs(t, startPersistentAndWait(ctx, p), allreduce.ErrInvalid, "Start after Close")
		return g.Barrier(ctx)
	}))
}

// TestPersistentBatch passes data around a ring, one hop per run.
func TestPersistentBatch(t *testing.T) {
	for name, launch := range sampleLaunchers(t, launchers()) {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			checkPersistentBatch(t, launch)
		})
	}
}

func checkPersistentBatch(t *testing.T, launch launcher) {
	const ranks, n = 3, 70_000
	requireNoErrors(t, launch(t, ranks, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		_, err := g.Prepare(allreduce.Batch(allreduce.BarrierRequest()))
		assert.ErrorIs(t, err, allreduce.ErrInvalid, "collective in a batch")

		out := reducetest.Noise(g.Rank(), n)
		in, err := allreduce.Alloc[float32](g, n)
		if err != nil {
			return err
		}
		next, previous := ringNeighbors(g)
		p, err := g.Prepare(allreduce.Batch(allreduce.SendRequest(out, next), allreduce.RecvRequest(in, previous)))
		if err != nil {
			return err
		}

		for hop := 1; hop <= ranks; hop++ {
			assert.NoError(t, runOrStart(ctx, p, hop+g.Rank()))
			origin := (g.Rank() + ranks - hop) % ranks
			assert.True(t, reducetest.SameBits(in, reducetest.Noise(origin, n)), "rank %d, hop %d", g.Rank(), hop)
			copy(out, in)
		}

		assert.ErrorIs(t, allreduce.Free(g, in), allreduce.ErrInvalid, "Free before Close")
		assert.NoError(t, p.Close())
		assert.ErrorIs(t, p.Run(ctx), allreduce.ErrInvalid, "Run after Close")
		return allreduce.Free(g, in)
	}))
}

// TestStartRejectsInvalidOperator checks that Start, rather than Wait, reports an operator that is
// not defined for the element type.
func TestStartRejectsInvalidOperator(t *testing.T) {
	requireNoErrors(t, runGroup(t, 1, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]complex64, 1)
		opOnInts := reduce.Func("ints", true, func(_, _ []int) {})
		for _, op := range []reduce.Op{{}, reduce.Max, opOnInts} {
			_, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, op))
			assert.ErrorIs(t, err, allreduce.ErrInvalid, "operator %v", op)
		}
		return g.Barrier(ctx)
	}))
}
