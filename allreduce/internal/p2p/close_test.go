package p2p_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// Virtual time also checks for leaks: a test fails if a goroutine is left, and so does join for a region.

// inBothDirections runs f with a as the rank that dials, and then as the one that accepts.
func inBothDirections(t *testing.T, f func(t *testing.T, a, b *rank)) {
	t.Helper()
	withPair(t, setup{}, f)
	withPair(t, setup{}, func(t *testing.T, a, b *rank) { f(t, b, a) })
}

func (r *rank) startClose() *call { return async(r.t, r.Close) }

func TestCloseWaitsForLateReceiver(t *testing.T) {
	inBothDirections(t, func(t *testing.T, a, b *rank) {
		b.ignoreSignals()
		m := a.startSend(b, 0, small)
		closing := a.startClose()
		<-time.After(10 * time.Second)
		assertPending(t, closing.done)

		b.startRecv(a.Rank(), 0).gets(m)
		closing.succeeds()
		assert.NoError(t, b.Close())
	})
}

func TestCloseDeliversHeldMessages(t *testing.T) {
	inBothDirections(t, func(t *testing.T, a, b *rank) {
		f := useUpCredit(a, b)
		last := a.startSend(b, 1, small)
		closing := a.startClose()
		assertPending(t, closing.done)

		b.startRecv(a.Rank(), 1).gets(last)
		f.receiveAll()
		closing.succeeds()
		assert.NoError(t, b.Close())
	})
}

func TestIdlePeerAnswersClose(t *testing.T) {
	inBothDirections(t, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		m := a.startSend(b, 0, small)
		a.startClose().succeeds()

		b.startRecv(anySource, 0).gets(m)
		assert.ErrorIs(t, b.do(send(nil, a)).result(), allreduce.ErrPeerLeft)
	})
}

func TestCloseReportsMessageToPeerThatNeverListened(t *testing.T) {
	for _, peerFirst := range []bool{false, true} {
		inBothDirections(t, func(t *testing.T, a, b *rank) {
			b.ignoreSignals()
			a.do(send(nil, b)).succeeds()
			if peerFirst {
				b.startClose().succeeds()
				settle()
			}
			closing := a.startClose()
			if !peerFirst {
				assertPending(t, closing.done)
				b.startClose().succeeds()
			}
			assert.ErrorIs(t, closing.result(), allreduce.ErrMismatch)
		})
	}
}

func TestCloseReportsUnreceivedMessages(t *testing.T) {
	for name, leaveMessages := range map[string]func(a, b *rank){
		"unread": func(a, b *rank) { a.startSend(b, 0, small) },
		"stored": func(a, b *rank) { b.probe(a.Rank(), 0, a.startSend(b, 0, medium).status).succeeds() },
		"held":   func(a, b *rank) { useUpCredit(a, b) },
		"announced": func(a, b *rank) {
			useUpCredit(a, b)
			b.probe(a.Rank(), 1, a.startSend(b, 1, small).status).succeeds()
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, atOnce := range []bool{false, true} {
				inBothDirections(t, func(t *testing.T, a, b *rank) {
					exchange(a, b, small)
					leaveMessages(a, b)
					settle()

					receiver := b.startClose()
					if !atOnce {
						await(t, receiver.done)
					}
					assert.ErrorIs(t, a.startClose().result(), allreduce.ErrMismatch)
					assert.ErrorIs(t, receiver.result(), allreduce.ErrMismatch)
				})
			}
		})
	}
}

func TestReceiverReportsMessageOfDepartedSender(t *testing.T) {
	inBothDirections(t, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		a.startSend(b, 5, small)
		a.startClose().succeeds()

		err := b.Close()
		assert.ErrorIs(t, err, allreduce.ErrMismatch)
		assert.ErrorContains(t, err, "tag 5")
	})
}

func TestReceiveFromDepartedSenderNamesOtherTag(t *testing.T) {
	inBothDirections(t, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		a.startSend(b, 5, small)
		a.startClose().succeeds()

		err := b.do(tagged(recv(make([]byte, small), a), 6)).result()
		assert.ErrorIs(t, err, allreduce.ErrPeerLeft)
		assert.ErrorContains(t, err, "a message with tag 5, but none with tag 6")
		assert.ErrorIs(t, b.Close(), allreduce.ErrMismatch)
	})
}

func TestCloseReportsMessageToSelf(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		a.do(send(random(large), a)).succeeds()
		assert.ErrorIs(t, a.Close(), allreduce.ErrMismatch)
		assert.NoError(t, b.Close())
	})
}

func TestCloseFailsWaitingSend(t *testing.T) {
	inBothDirections(t, func(t *testing.T, a, b *rank) {
		m := a.startSend(b, 0, large)
		b.probe(a.Rank(), 0, m.status).succeeds()

		closing := b.startClose()
		err := a.wait(m.Work).result()
		assert.ErrorIs(t, err, allreduce.ErrPeerLeft)
		assertBlames(t, err, b)
		await(t, closing.done)
	})
}

func TestAllCloseAtOnce(t *testing.T) {
	withRanks(t, setup{size: 3}, func(_ *testing.T, ranks []*rank) {
		for _, from := range ranks {
			for _, to := range ranks {
				exchange(from, to, medium)
			}
		}
		for _, closing := range []*call{ranks[0].startClose(), ranks[1].startClose(), ranks[2].startClose()} {
			closing.succeeds()
		}
	})
}

// split returns the ranks of a subgroup with the same members.
func split(ranks ...*rank) []*rank {
	var children []*rank
	var calls []*call
	for _, r := range ranks {
		child := &rank{t: r.t, spy: r.spy}
		children = append(children, child)
		calls = append(calls, async(r.t, func() (err error) {
			child.Group, err = r.Split(r.t.Context(), 0, 0)
			return err
		}))
	}
	for i, c := range calls {
		c.succeeds()
		c.t.Cleanup(func() { _ = children[i].Close() })
	}
	return children
}

func TestGroupsCloseInOppositeOrders(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		sub := split(a, b)
		exchange(a, b, small)
		exchange(sub[1], sub[0], large)

		first := []*call{a.startClose(), sub[1].startClose()}
		first[0].succeeds()
		first[1].succeeds()
		assert.NoError(t, sub[0].Close())
		assert.NoError(t, b.Close())
	})
}

func TestCloseWithdrawsPendingReceives(t *testing.T) {
	for _, connected := range []bool{false, true} {
		inBothDirections(t, func(t *testing.T, a, b *rank) {
			if connected {
				exchange(a, b, small)
			}
			started := a.startRecv(anySource, anyTag)
			blocked := a.do(recv(nil, b))
			orphan := b.startRecv(a.Rank(), 0)
			settle()

			a.startClose().succeeds()
			for _, err := range []error{a.wait(started.Work).result(), blocked.result()} {
				assert.ErrorIs(t, err, allreduce.ErrWithdrawn)
				assert.ErrorIs(t, err, allreduce.ErrClosed)
			}
			assert.ErrorIs(t, b.wait(orphan.Work).result(), allreduce.ErrPeerLeft)
			assert.NoError(t, b.Close())
		})
	}
}

// TestReceiveFromClosingRank has a rank that waits for the closing one before it takes its message.
func TestReceiveFromClosingRank(t *testing.T) {
	for _, waiter := range []int{0, 2} {
		withRanks(t, setup{size: 3}, func(t *testing.T, ranks []*rank) {
			closer, late := ranks[1], ranks[2-waiter]
			late.ignoreSignals()
			m := closer.startSend(late, 0, small)
			closing := closer.startClose()
			settle()

			orphan := ranks[waiter].startRecv(closer.Rank(), 0)
			assert.ErrorIs(t, ranks[waiter].wait(orphan.Work).result(), allreduce.ErrPeerLeft)
			assertPending(t, closing.done)
			late.startRecv(closer.Rank(), 0).gets(m)
			closing.succeeds()
		})
	}
}

// closeWithin calls CloseContext with a timeout, and checks that it takes no longer.
func (r *rank) closeWithin(timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(r.t.Context(), timeout)
	defer cancel()

	start := time.Now()
	err := r.CloseContext(ctx)
	assert.LessOrEqual(r.t, time.Since(start), timeout)
	return err
}

func TestCloseContextBoundsTheWait(t *testing.T) {
	inBothDirections(t, func(t *testing.T, a, b *rank) {
		b.ignoreSignals()
		a.do(send(nil, b)).succeeds()
		err := a.closeWithin(time.Second)
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.ErrorIs(t, err, allreduce.ErrTimeout)
		assertBlames(t, err, b)
		assert.ErrorIs(t, b.do(recv(nil, a)).result(), allreduce.ErrTimeout) // also if the abort precedes the call
	})
}

// TestCreditDoesNotConfirmData closes while the peer does not answer. It has returned all credit, but did
// so when the message matched, and the data may still have been on its way.
func TestCreditDoesNotConfirmData(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		exchange(a, b, large)
		b.ignoreSignals()
		assert.ErrorIs(t, a.closeWithin(time.Second), context.DeadlineExceeded)
	})
}

// TestInterruptedCloseWithNothingToDeliver waits in vain only for a peer to which it has sent nothing.
func TestInterruptedCloseWithNothingToDeliver(t *testing.T) {
	withRanks(t, setup{size: 3}, func(t *testing.T, ranks []*rank) {
		a, departed, frozen := ranks[0], ranks[1], ranks[2]
		exchange(a, departed, large)
		a.startRecv(frozen.Rank(), 0)
		connecting := frozen.startRecv(a.Rank(), 0)
		settle()
		require.True(t, connecting.Cancel())
		settle()

		departed.startClose().succeeds()
		frozen.ignoreSignals()
		assert.NoError(t, a.closeWithin(time.Second))
	})
}

// TestSendBreaksAfterLastPacket loses a fragment to a peer that has already sent its last packet.
func TestSendBreaksAfterLastPacket(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		settle()
		closing := b.startClose()
		<-time.After(time.Millisecond) // less than it takes to send the signal

		a.spy.onCompletion(func(c *transport.Completion) {
			if c.N == medium {
				c.Err = transport.ErrPeerClosed
			}
		})
		a.startRecv(b.Rank(), 0) // reads the last packet
		require.ErrorIs(t, a.do(send(random(medium), b)).result(), allreduce.ErrPeerLeft)
		await(t, closing.done)
	})
}

// TestCloseDeliversToRankInAnotherGroup has a receiver that has never used messages in the subgroup, and
// that waits for the sender in the parent.
func TestCloseDeliversToRankInAnotherGroup(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		var subs [2]*allreduce.Group
		split := func(r *rank) *call {
			return async(t, func() (err error) {
				subs[r.Rank()], err = r.Split(t.Context(), 0, 0)
				return err
			})
		}
		splitting := split(a)
		split(b).succeeds()
		splitting.succeeds()

		waiting := b.do(allreduce.BarrierRequest())
		require.NoError(t, allreduce.Send(t.Context(), subs[0], []int{7}, 1))
		async(t, subs[0].Close).succeeds()
		a.do(allreduce.BarrierRequest()).succeeds()
		waiting.succeeds()

		got := []int{0}
		require.NoError(t, allreduce.Recv(t.Context(), subs[1], got, 0))
		assert.Equal(t, []int{7}, got)
		assert.NoError(t, subs[1].Close())
	})
}

// TestCloseWithoutTimeReportsStoredMessage closes the only rank that knows of an unreceived message.
func TestCloseWithoutTimeReportsStoredMessage(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		a.do(send(random(small), b)).succeeds()
		_, err := b.Probe(t.Context(), 0, 0)
		require.NoError(t, err)

		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		assert.ErrorIs(t, b.CloseContext(ctx), allreduce.ErrMismatch)
		_ = a.Close() // may or may not learn of it
	})
}

func TestReceiveFromDepartedRankFailsAlone(t *testing.T) {
	withRanks(t, setup{size: 3}, func(t *testing.T, ranks []*rank) {
		departed, a, b := ranks[0], ranks[1], ranks[2]
		reply := make([]byte, large)
		blocked := a.do(recv(nil, departed))
		batch := a.do(allreduce.Batch(recv(nil, departed), send(nil, b), recv(reply, b)))
		settle()

		departed.startClose().succeeds()
		assert.ErrorIs(t, blocked.result(), allreduce.ErrPeerLeft)
		_, err := a.Probe(t.Context(), departed.Rank(), anyTag)
		assert.ErrorIs(t, err, allreduce.ErrPeerLeft)

		want := random(large)
		b.do(allreduce.Batch(recv(nil, a), send(want, a))).succeeds()
		assert.ErrorIs(t, batch.result(), allreduce.ErrPeerLeft)
		assertSame(t, want, reply)
		assert.NoError(t, a.Close())
		assert.NoError(t, b.Close())
	})
}

func TestLastRankSendsToItself(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		started := a.startRecv(anySource, 0)
		listener := a.do(allreduce.RecvUpToRequest[byte](nil, anySource, 1))
		b.startClose().succeeds()
		assert.ErrorIs(t, listener.result(), allreduce.ErrPeerLeft)

		started.gets(a.startSend(a, 0, small))
		a.do(tagged(send(nil, a), 1)).succeeds() // meant to stop the listener
		assert.NoError(t, a.Close())
	})
}

// A slowStore takes two seconds for each read and write.
type slowStore struct {
	rendezvous.Store
	slow *atomic.Bool
}

func (s slowStore) delay() {
	if s.slow.Load() {
		<-time.After(2 * time.Second)
	}
}

func (s slowStore) Get(ctx context.Context, key string) (rendezvous.KeyValue, error) {
	s.delay()
	return s.Store.Get(ctx, key)
}

func (s slowStore) Txn(ctx context.Context, conds []rendezvous.Cond, ops ...rendezvous.Op) (bool, error) {
	s.delay()
	return s.Store.Txn(ctx, conds, ops...)
}

// TestDepartureWithSlowStore starts a first receive at every stage of its source's Close.
func TestDepartureWithSlowStore(t *testing.T) {
	for _, leaver := range []int{0, 2} {
		for delay := time.Second / 2; delay < 12*time.Second; delay += time.Second {
			var slow atomic.Bool
			wrap := func(c *allreduce.Config) { c.Store = &slowStore{c.Store, &slow} }
			withRanks(t, setup{size: 3, configure: wrap}, func(t *testing.T, ranks []*rank) {
				defer slow.Store(false)
				slow.Store(true)
				closing := ranks[leaver].startClose()
				<-time.After(delay)

				assert.ErrorIs(t, ranks[1].do(recv(nil, ranks[leaver])).result(), allreduce.ErrPeerLeft)
				closing.succeeds()
				exchange(ranks[1], ranks[2-leaver], small)
			})
		}
	}
}
