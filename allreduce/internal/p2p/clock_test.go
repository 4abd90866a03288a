package p2p_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
)

// impatient has clocks that run out after a second.
var impatient = setup{configure: func(c *allreduce.Config) {
	c.OpTimeout = time.Second
	c.WarnAfter = time.Second / 2
}}

const warning = "has been waiting"

func TestReceiveOutlastsTimeoutWhileCollectivesComplete(t *testing.T) {
	withPair(t, impatient, func(t *testing.T, a, b *rank) {
		watched := b.startRecv(anySource, 1)
		done := watched.Done()
		blocked := b.do(recv(nil, a))
		for range 20 {
			<-time.After(time.Second / 4)
			transfer(a, b, allreduce.BarrierRequest(), allreduce.BarrierRequest())
		}

		assertPending(t, done)
		a.do(send(nil, b)).succeeds()
		blocked.succeeds()
		watched.gets(a.startSend(b, 1, small))
		assert.Zero(t, b.log.count(warning))
	})
}

func TestReceiveWithoutCallerHasNoClock(t *testing.T) {
	withPair(t, impatient, func(t *testing.T, a, b *rank) {
		r := b.startRecv(a.Rank(), 0)
		<-time.After(5 * time.Second)
		r.gets(a.startSend(b, 0, small))
		assert.Zero(t, b.log.count(warning))
	})
}

func TestStuckReceiveTimesOutBesideActivePeer(t *testing.T) {
	s := impatient
	s.size = 3
	withRanks(t, s, func(t *testing.T, ranks []*rank) {
		a, active, stuck := ranks[0], ranks[1], ranks[2]
		start := time.Now()
		receiving := a.do(recv(nil, stuck))
		for range 9 {
			<-time.After(time.Second / 10)
			exchange(active, a, small)
		}

		err := receiving.result()
		assert.ErrorIs(t, err, allreduce.ErrTimeout)
		assertBlames(t, err, stuck)
		assert.Less(t, time.Since(start), 3*time.Second/2)
		assert.Positive(t, a.log.count(warning))
		settle()
	})
}

func TestJoinTimeoutSparesLateRanks(t *testing.T) {
	s := setup{configure: func(c *allreduce.Config) { c.JoinTimeout = time.Second }}
	withPair(t, s, func(t *testing.T, a, b *rank) {
		blocked := a.do(recv(nil, b))
		split(a, b)

		barrier := a.do(allreduce.BarrierRequest())
		<-time.After(5 * time.Second)
		b.do(allreduce.BarrierRequest()).succeeds()
		barrier.succeeds()
		b.do(send(nil, a)).succeeds()
		blocked.succeeds()

		splitAndClose := func(r *rank) error {
			sub, err := r.Split(t.Context(), 0, 0)
			return errors.Join(err, sub.Close())
		}
		early := async(t, func() error { return splitAndClose(a) })
		<-time.After(5 * time.Second)
		assert.NoError(t, splitAndClose(b))
		early.succeeds()
	})
}

func TestQueuedCollectiveFailsAtItsDeadline(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, _ *rank) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		start := time.Now()
		running := a.start(allreduce.BarrierRequest())
		queued := a.startWith(ctx, allreduce.BarrierRequest())
		await(t, queued.Done())
		assert.Less(t, time.Since(start), 2*time.Second)
		assert.ErrorIs(t, a.wait(queued).result(), context.DeadlineExceeded)
		assert.Error(t, a.wait(running).result())
		settle()
	})
}

func TestBlockedReceiveEndsWhenPeerShrinks(t *testing.T) {
	for _, source := range []int{0, anySource} {
		withPair(t, setup{}, func(t *testing.T, a, b *rank) {
			blocked := b.do(allreduce.RecvRequest[byte](nil, source))
			settle()

			shrinking := a.startShrink()
			require.Error(t, blocked.result())
			b.startShrink().succeeds()
			shrinking.succeeds()
		})
	}
}

func TestPollingEndsWhenPeerShrinks(t *testing.T) {
	for _, source := range []int{0, anySource} {
		withPair(t, setup{}, func(t *testing.T, a, b *rank) {
			shrinking := a.startShrink()
			var err error
			for polls := 0; err == nil && polls < 10; polls++ {
				<-time.After(time.Second)
				_, _, err = b.TryProbe(source, 0)
			}
			assertBlames(t, err, a)
			b.startShrink().succeeds()
			shrinking.succeeds()
		})
	}
}

// TestMessagesContinueWhileAnotherRankShrinks has two ranks that are late for Shrink. One listens to the early rank.
func TestMessagesContinueWhileAnotherRankShrinks(t *testing.T) {
	for _, first := range []int{0, 2} {
		for _, source := range []int{2 - first, anySource} {
			withRanks(t, setup{size: 3}, func(t *testing.T, ranks []*rank) {
				early, receiver, sender := ranks[first], ranks[1], ranks[2-first]
				listener := receiver.do(recv(nil, early))
				receiving := receiver.do(allreduce.RecvRequest[byte](nil, source))
				shrinking := []*call{early.startShrink()}

				<-time.After(time.Minute)
				assertBlames(t, listener.result(), early)
				sender.do(send(nil, receiver)).succeeds()
				receiving.succeeds()

				for _, c := range append(shrinking, receiver.startShrink(), sender.startShrink()) {
					c.succeeds()
				}
			})
		}
	}
}

func TestBlockedSendEndsWhenPeerShrinks(t *testing.T) {
	inBothDirections(t, func(t *testing.T, a, b *rank) {
		blocked := b.do(send(random(large), a))
		shrinking := a.startShrink()
		assertBlames(t, blocked.result(), a)
		b.startShrink().succeeds()
		shrinking.succeeds()
	})
}

// startShrink calls Shrink, which must keep all ranks, and closes the result.
func (r *rank) startShrink() *call {
	return async(r.t, func() error {
		g, err := r.Shrink(r.t.Context())
		if err != nil {
			return err
		}
		assert.Equal(r.t, r.Size(), g.Size())
		return g.Close()
	})
}
