package p2p_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// assertInjected checks the text of err, because errors that have passed through the store keep no more.
func assertInjected(t *testing.T, err error) {
	t.Helper()
	assert.ErrorContains(t, err, errInjected.Error())
}

// TestFailureWhileConnecting fails each step that precedes the first message.
func TestFailureWhileConnecting(t *testing.T) {
	for _, m := range []method{open, connect, register, postSend} {
		t.Run(string(m), func(t *testing.T) {
			withPair(t, setup{}, func(t *testing.T, a, b *rank) {
				a.spy.failOnce(m)
				receiving := b.do(recv(make([]byte, medium), a))
				assertInjected(t, a.do(allreduce.Batch(send(random(medium), b), send(random(small), a))).result())
				assertInjected(t, receiving.result())
				assert.Len(t, a.spy.buffers(open), 1)
			})
		})
	}
}

// TestTransportFailure fails one call while a rank sends to and receives from two peers. The calls that
// succeed afterward must not hide the error.
func TestTransportFailure(t *testing.T) {
	for _, m := range []method{register, postSend, postRecv, poll, wait} {
		for _, blocking := range []bool{true, false} {
			t.Run(fmt.Sprint(m, " blocking=", blocking), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					ranks := join(t, setup{size: 3})
					a := ranks[0]
					var requests []allreduce.Request
					for _, peer := range ranks[1:] {
						exchange(a, peer, small)
						requests = append(requests, send(random(medium), peer), recv(make([]byte, small), peer))
					}

					a.spy.failOnce(m)
					if blocking {
						assertInjected(t, a.do(allreduce.Batch(requests...)).result())
					} else {
						assertInjected(t, a.wait(a.start(allreduce.Batch(requests...))).result())
					}
					assert.ErrorIs(t, ranks[2].do(recv(make([]byte, medium), a)).result(), allreduce.ErrAborted)
				})
			})
		}
	}
}

func TestStartedRecvCannotBePosted(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		a.spy.failOnce(postRecv)
		assertInjected(t, a.wait(a.start(recv(make([]byte, small), b))).result())
	})
}

// TestFirstErrorWins fails the first of two completions that arrive together, and the post that precedes
// their delivery. A post fails when the connection does, and the completion tells why.
func TestFirstErrorWins(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		first := b.start(recv(make([]byte, small), a))
		second := b.start(recv(make([]byte, small), a))
		a.do(allreduce.Batch(send(random(small), b), send(random(small), b))).succeeds()

		failed := false
		b.spy.onCompletion(func(c *transport.Completion) {
			if !failed {
				c.Err = errInjected
			}
			failed = true
		})
		b.spy.on(postSend, func(mem.Memory) error { return transport.ErrClosed })
		assertInjected(t, b.do(send(random(small), a)).result())
		assertInjected(t, b.wait(first).result())
		assertInjected(t, b.wait(second).result())
	})
}

// TestFaultIsBlamedOnOwner checks that an inaccessible buffer is not held against the peer, whom the
// transport's error names.
func TestFaultIsBlamedOnOwner(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		b.spy.onCompletion(func(c *transport.Completion) {
			c.Err = &transport.OpError{Op: "recv", Peer: a.Rank(), Err: transport.ErrFault}
		})

		a.do(send(random(medium), b))
		assertBlames(t, b.do(recv(make([]byte, medium), a)).result(), b)
	})
}

// TestBuffersAreReleasedOnFailure checks that the transport no longer has the buffers when their
// operation fails. There are more requests than one Poll returns.
func TestBuffersAreReleasedOnFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ranks := join(t, setup{size: 4, options: options{noRebind: true}})
		a := ranks[0]
		var recvs []allreduce.Request
		for _, peer := range ranks[1:] {
			exchange(a, peer, small)
			for range 10 {
				recvs = append(recvs, recv(make([]byte, medium), peer))
			}
		}
		settle() // a small send returns before its request has completed
		regions, requests := a.spy.openRegions.Load(), a.spy.outstanding.Load()

		a.spy.failOnce(wait)
		assertInjected(t, a.do(allreduce.Batch(recvs...)).result())
		assert.Equal(t, regions, a.spy.openRegions.Load())
		assert.Equal(t, requests, a.spy.outstanding.Load())
	})
}

func TestAbortFailsEverything(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		a.do(send(random(small), a)).succeeds()
		calls := []*call{
			a.do(recv(make([]byte, small), b)),
			a.do(send(random(medium), b)),
			a.wait(a.start(send(random(medium), a))),
		}
		settle()

		b.Abort(errInjected)
		for _, c := range calls {
			assertInjected(t, c.result())
		}
		assertInjected(t, a.do(recv(make([]byte, small), a)).result())
		assertInjected(t, a.do(allreduce.Batch()).result())
	})
}

// TestAbortWhileWaitingForSelf has no connection that could report the failure.
func TestAbortWhileWaitingForSelf(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		receiving := a.do(recv(make([]byte, small), a))
		settle()
		b.Abort(errInjected)
		assertInjected(t, receiving.result())
	})
}

func TestNothingIsOpenedAfterAbort(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		a.Abort(errInjected)
		assertInjected(t, a.do(send(random(small), b)).result())
		assert.Empty(t, a.spy.buffers(open))
	})
}

func TestCloseFailsPendingOperations(t *testing.T) {
	for _, settled := range []bool{false, true} {
		withPair(t, setup{options: options{pins: true}}, func(t *testing.T, a, b *rank) {
			exchange(a, b, large)
			w := a.start(allreduce.Batch(send(random(large), b), recv(make([]byte, large), b)))
			if settled {
				settle()
			}

			start := time.Now()
			require.ErrorIs(t, a.Close(), allreduce.ErrAborted)
			await(t, w.Done())
			assert.Zero(t, time.Since(start))
			assert.ErrorIs(t, a.wait(w).result(), allreduce.ErrClosed)
			assert.ErrorIs(t, a.do(send(nil, b)).result(), allreduce.ErrClosed)
		})
	}
}

// TestCloseWhileConnecting checks that no goroutine outlives Close.
func TestCloseWhileConnecting(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		var connected atomic.Bool
		a.spy.on(connect, func(mem.Memory) error {
			<-time.After(time.Second)
			connected.Store(true)
			return nil
		})
		a.start(send(random(medium), b))
		b.start(recv(make([]byte, medium), a))
		settle()

		require.ErrorIs(t, a.Close(), allreduce.ErrAborted)
		assert.True(t, connected.Load())
	})
}

// TestAcceptorWaitsForDialer delays the dialer after its connection has been accepted. If the acceptor
// could leave meanwhile, its departure would cancel the dial and lose the message.
func TestAcceptorWaitsForDialer(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, dialer, acceptor *rank) {
		resume := make(chan struct{})
		dialer.spy.on(connect, func(mem.Memory) error {
			<-resume
			return nil
		})
		receiving := dialer.do(recv(make([]byte, small), acceptor))
		acceptor.do(send(random(small), dialer)).succeeds()

		closing := async(t, acceptor.Close)
		assertPending(t, closing.done)
		close(resume)
		closing.succeeds()
		receiving.succeeds()
	})
}

func TestContextEndsBlockingCall(t *testing.T) {
	for _, anotherCaller := range []bool{false, true} {
		withPair(t, setup{}, func(t *testing.T, a, b *rank) {
			exchange(a, b, small)
			if anotherCaller {
				a.do(recv(make([]byte, small), a))
				settle()
			}

			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			err := a.doWith(ctx, send(random(large), b)).result()
			assert.ErrorIs(t, err, context.DeadlineExceeded)
			assert.ErrorIs(t, err, allreduce.ErrTimeout)
			assertBlames(t, err, b)
			assertBlames(t, b.do(recv(make([]byte, large), a)).result(), b)
		})
	}
}

// TestContextIsAlreadyDone checks that nothing is sent, although the receiver is ready.
func TestContextIsAlreadyDone(t *testing.T) {
	for _, connected := range []bool{false, true} {
		withPair(t, setup{}, func(t *testing.T, a, b *rank) {
			if connected {
				exchange(a, b, small)
			}
			a.ignoreSignals()
			a.spy.forget()
			receiving := b.do(recv(make([]byte, small), a))
			settle()

			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			assertBlames(t, a.wait(a.startWith(ctx, send(random(small), b))).result(), a)
			assertBlames(t, receiving.result(), a)
			assert.Empty(t, a.spy.buffers(open))
			assert.Empty(t, a.spy.buffers(postSend))
		})
	}
}

// TestContextOfStartedOperation starts a send under each of three contexts, completes the first
// and cancels one context. That aborts the group only if its send is incomplete.
func TestContextOfStartedOperation(t *testing.T) {
	for canceled := range 3 {
		withPair(t, setup{}, func(t *testing.T, a, b *rank) {
			var started []*allreduce.Work
			var cancels []context.CancelFunc
			for range 3 {
				ctx, cancel := context.WithCancel(context.Background())
				defer cancel()
				started = append(started, b.startWith(ctx, send(random(large), a)))
				cancels = append(cancels, cancel)
			}
			a.do(recv(make([]byte, large), b)).succeeds()
			b.wait(started[0]).succeeds()

			cancels[canceled]()
			if canceled == 0 {
				assertPending(t, started[2].Done())
			} else {
				assertBlames(t, b.wait(started[2]).result(), b)
			}
		})
	}
}

func TestContextEndsAfterCompletion(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		ctx, cancel := context.WithCancel(t.Context())
		w := b.startWith(ctx, recv(make([]byte, small), a))
		a.do(send(random(small), b)).succeeds()
		b.wait(w).succeeds()

		cancel()
		settle()
		exchange(a, b, small)
	})
}

func TestContextIsUsedAgain(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		ctx, cancel := context.WithCancel(t.Context())
		first := b.startWith(ctx, recv(make([]byte, small), a))
		a.do(send(random(small), b)).succeeds()
		b.wait(first).succeeds()

		second := b.startWith(ctx, recv(make([]byte, small), a))
		cancel()
		assert.ErrorIs(t, b.wait(second).result(), context.Canceled)
	})
}

// A longLivedContext never ends, and counts the functions that context.AfterFunc has attached to it.
type longLivedContext struct {
	context.Context
	done     chan struct{}
	attached *atomic.Int64
}

func (c longLivedContext) Done() <-chan struct{} { return c.done }

func (c longLivedContext) AfterFunc(func()) (stop func() bool) {
	c.attached.Add(1)
	return func() bool {
		c.attached.Add(-1)
		return true
	}
}

// TestContextsAreReleased checks that operations leave nothing behind in contexts that outlive them.
func TestContextsAreReleased(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		var attached atomic.Int64
		for _, concurrent := range []int{3, 1, 1, 1} {
			var started []*allreduce.Work
			for range concurrent {
				ctx := longLivedContext{context.Background(), make(chan struct{}), &attached}
				started = append(started, b.startWith(ctx, recv(make([]byte, small), a)))
			}
			for _, w := range started {
				a.do(send(random(small), b)).succeeds()
				b.wait(w).succeeds()
			}
			assert.LessOrEqual(t, attached.Load(), int64(1))
		}

		require.NoError(t, b.Close())
		assert.Zero(t, attached.Load())
	})
}

// withTimeout is a group of three ranks with an OpTimeout of one second.
var withTimeout = setup{size: 3, configure: func(c *allreduce.Config) { c.OpTimeout = time.Second }}

// TestTimeoutNamesThePeer checks that neither a buffered message to the rank itself nor an earlier peer
// attracts the blame.
func TestTimeoutNamesThePeer(t *testing.T) {
	for _, request := range []func([]byte, *rank) allreduce.Request{send, recv} {
		synctest.Test(t, func(t *testing.T) {
			ranks := join(t, withTimeout)
			a, late := ranks[0], ranks[2]
			a.do(send(random(small), a)).succeeds()
			exchange(a, ranks[1], small)

			err := a.do(request(make([]byte, medium), late)).result()
			assert.ErrorIs(t, err, allreduce.ErrTimeout)
			assertBlames(t, err, late)
		})
	}
}

// TestTimeoutRestartsWithProgress keeps operations pending for longer than the timeout, while some complete.
func TestTimeoutRestartsWithProgress(t *testing.T) {
	withPair(t, withTimeout, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		a.do(allreduce.Batch()).succeeds()
		<-time.After(3 * time.Second) // idle

		var started []*allreduce.Work
		for range 4 {
			started = append(started, b.start(recv(make([]byte, small), a)))
		}
		for _, w := range started[:3] {
			<-time.After(700 * time.Millisecond)
			a.do(send(random(small), b)).succeeds()
			b.wait(w).succeeds()
		}
		assert.ErrorIs(t, b.wait(started[3]).result(), allreduce.ErrTimeout)
	})
}
