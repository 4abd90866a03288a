package p2p_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/observe"
)

// TestProgressWithoutCaller checks that started operations complete although nobody calls Wait.
func TestProgressWithoutCaller(t *testing.T) {
	withPair(t, setup{options: options{pins: true}}, func(t *testing.T, a, b *rank) {
		for range 3 {
			src, dst := random(large), make([]byte, large)
			sending, receiving := a.start(send(src, b)), b.start(recv(dst, a))
			await(t, sending.Done())
			await(t, receiving.Done())
			assertSame(t, src, dst)

			settle()
			assert.Zero(t, a.spy.waiting.Load(), "an idle rank is using its transport")
		}
	})
}

// TestStartPostsAtOnce checks that a started operation does not wait for a background goroutine.
func TestStartPostsAtOnce(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		start := time.Now()

		receiving := b.start(recv(make([]byte, small), a))
		a.start(send(random(small), b))
		b.wait(receiving).succeeds()
		assert.Zero(t, time.Since(start))
	})
}

// TestFrequentStartsDoNotDelayProgress keeps starting operations more often than the background
// goroutine waits for a caller.
func TestFrequentStartsDoNotDelayProgress(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		a.do(send(random(small), b))
		first := b.start(recv(make([]byte, small), a))
		for range 100 {
			b.start(recv(make([]byte, small), b))
			<-time.After(10 * time.Microsecond)
		}

		select {
		case <-first.Done():
		default:
			assert.Fail(t, "the first receive has not completed")
		}
	})
}

// TestConcurrentCallers blocks three callers of one rank, and lets them finish in different orders. No
// time may pass, which shows that those who remain need no help from the background.
func TestConcurrentCallers(t *testing.T) {
	for _, order := range [][]int{{0, 1, 2}, {2, 1, 0}, {1, 0, 2}} {
		synctest.Test(t, func(t *testing.T) {
			ranks := join(t, setup{size: 4})
			receiver := ranks[3]
			for _, sender := range ranks[:3] {
				exchange(sender, receiver, small)
			}
			settle()
			start := time.Now()

			var receiving []*call
			for _, sender := range ranks[:3] {
				receiving = append(receiving, receiver.do(recv(make([]byte, small), sender)))
				synctest.Wait()
			}
			for _, i := range order {
				ranks[i].do(send(random(small), receiver)).succeeds()
				receiving[i].succeeds()
				synctest.Wait()
			}
			assert.Zero(t, time.Since(start))
		})
	}
}

// TestBlockedListenerYields checks that a listener gets its message without a timer after other calls have displaced it.
func TestBlockedListenerYields(t *testing.T) {
	const stopTag = 7
	for exchanges := range 6 {
		withPair(t, setup{}, func(t *testing.T, a, b *rank) {
			exchange(a, b, small)
			listener := b.do(allreduce.RecvUpToRequest[byte](nil, a.Rank(), stopTag))
			settle()
			start := time.Now()

			for range exchanges {
				exchange(a, b, small)
				exchange(b, a, large)
			}
			require.NoError(t, allreduce.SendTagged[byte](t.Context(), a.Group, nil, b.Rank(), stopTag))
			listener.succeeds()
			assert.Zero(t, time.Since(start), "after %d exchanges", exchanges)
		})
	}
}

// TestReplyOnChannelNeedsNoTimer lets a send displace the background goroutine that polls for its reply.
func TestReplyOnChannelNeedsNoTimer(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		replied := a.start(recv(make([]byte, small), b)).Done()
		settle()
		start := time.Now()

		exchange(a, b, small)
		b.do(send(random(small), a)).succeeds()
		await(t, replied)
		assert.Zero(t, time.Since(start))
	})
}

// TestCallsDoNotThrottleStartedReceives makes calls more often than the handoff is due. Each of them reads only one packet.
func TestCallsDoNotThrottleStartedReceives(t *testing.T) {
	const messages, calls = 200, 20
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		for range messages {
			a.do(send(nil, b)).succeeds()
		}
		settle()

		var last *allreduce.Work
		for range messages {
			last = b.start(recv(nil, a))
		}
		for range calls {
			require.NoError(t, allreduce.Send[byte](t.Context(), b.Group, nil, b.Rank()))
			require.NoError(t, allreduce.Recv[byte](t.Context(), b.Group, nil, b.Rank()))
			<-time.After(50 * time.Microsecond)
		}
		assert.False(t, last.Cancel(), "the last receive has not matched")
	})
}

// TestOperationsWhileAnotherWaits uses a rank whose transport is in the hands of another goroutine.
func TestOperationsWhileAnotherWaits(t *testing.T) {
	for _, blocking := range []bool{true, false} {
		withPair(t, setup{}, func(t *testing.T, a, b *rank) {
			exchange(a, b, small)
			var unmatched <-chan struct{}
			request := recv(make([]byte, small), b)
			if blocking {
				unmatched = a.do(request).done
			} else {
				unmatched = a.start(request).Done()
			}

			settle()
			exchange(a, b, medium)
			settle()
			started := a.start(send(random(medium), b))
			b.do(recv(make([]byte, medium), a)).succeeds()
			await(t, started.Done())
			settle()
			exchange(a, a, small)

			assertPending(t, unmatched)
			b.do(send(random(small), a)).succeeds()
			await(t, unmatched)
		})
	}
}

// TestSeveralWaiters waits for one operation on several goroutines.
func TestSeveralWaiters(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		w := b.start(recv(make([]byte, small), a))
		done := w.Done()
		waiters := []*call{b.wait(w), b.wait(w), b.wait(w)}
		assertPending(t, w.Done())

		a.do(send(random(small), b)).succeeds()
		for _, c := range waiters {
			c.succeeds()
		}
		await(t, done)
	})
}

func TestCanceledWaitLeavesOperationRunning(t *testing.T) {
	for _, anotherCaller := range []bool{false, true} {
		withPair(t, setup{}, func(t *testing.T, a, b *rank) {
			if anotherCaller {
				b.do(recv(make([]byte, small), b))
				settle()
			}
			w := b.start(recv(make([]byte, small), a))
			settle()

			ctx, cancel := context.WithTimeoutCause(t.Context(), time.Second, errInjected)
			defer cancel()
			assert.Equal(t, errInjected, async(t, func() error { return w.Wait(ctx) }).result())

			a.do(send(random(small), b)).succeeds()
			await(t, w.Done())
			b.wait(w).succeeds()
		})
	}
}

func TestPersistentRequest(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		p, err := b.Prepare(recv(make([]byte, small), a))
		require.NoError(t, err)
		start := func() *allreduce.Work {
			w, err := p.Start(t.Context())
			require.NoError(t, err)
			return w
		}

		// Runs that overlap complete separately.
		first, second := start(), start()
		a.do(send(random(small), b)).succeeds()
		b.wait(first).succeeds()
		assertPending(t, second.Done())
		assert.ErrorIs(t, p.Close(), allreduce.ErrInvalid)
		a.do(send(random(small), b)).succeeds()
		b.wait(second).succeeds()

		// A later run may reuse the handle, but not its state.
		third := start()
		assertPending(t, third.Done())
		a.do(send(random(small), b)).succeeds()
		b.wait(third).succeeds()
		assert.NoError(t, p.Close())
	})
}

// TestPersistentRequestCompletesInStart checks that a run that never was pending does not count as running.
func TestPersistentRequestCompletesInStart(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, _ *rank) {
		p, err := a.Prepare(allreduce.Batch(send(random(small), a), recv(make([]byte, small), a)))
		require.NoError(t, err)
		w, err := p.Start(t.Context())
		require.NoError(t, err)

		a.wait(w).succeeds()
		assert.NoError(t, p.Close())
	})
}

// running lists the operations that r reports as incomplete.
func (r *rank) running() (operations []observe.Operation) {
	for _, o := range r.FlightRecord().Running {
		operations = append(operations, observe.Operation{Name: o.Name, Seq: o.Seq, Peer: o.Peer, Bytes: o.Bytes})
	}
	return operations
}

func TestRunningOperations(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		a.start(send(random(medium), b))
		a.start(send(random(medium), b))
		a.start(recv(make([]byte, small), b))

		// Only the oldest of each direction appears.
		assert.Equal(t, []observe.Operation{
			{Name: observe.Send, Seq: 2, Peer: 1, Bytes: medium},
			{Name: observe.Recv, Seq: 1, Peer: 1, Bytes: small},
		}, a.running())
		a.Abort(errInjected) // or Close would report the unreceived messages
		settle()
	})
}

// TestBlockedOnlyWithCaller checks that a started operation does not make a rank look stuck.
func TestBlockedOnlyWithCaller(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		w := a.start(recv(make([]byte, small), b))
		settle()
		assert.Nil(t, a.FlightRecord().Wait)

		ctx, cancel := context.WithCancel(t.Context())
		waiting := async(t, func() error { return w.Wait(ctx) })
		settle()
		assert.Equal(t, &observe.Wait{Peer: 1}, a.FlightRecord().Wait)

		cancel()
		_ = waiting.result()
		assert.Nil(t, a.FlightRecord().Wait)
	})
}
