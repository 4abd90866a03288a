package health

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

type noMessages struct{}

func (noMessages) Shutdown(context.Context) error { return nil }
func (noMessages) AnswerPeers()                   {}

func flushed(context.Context) error { return nil }

// flushUntil returns a flush that waits for rank 2 until acknowledged is closed.
func flushUntil(acknowledged <-chan struct{}) func(context.Context) error {
	return func(ctx context.Context) error {
		select {
		case <-acknowledged:
			return nil
		case <-ctx.Done():
			return &transport.OpError{Peer: 2, Err: ctx.Err()}
		}
	}
}

// settleInBackground makes m close with the given flush, and returns the channel for the result.
func settleInBackground(t *testing.T, m *Monitor, flush func(context.Context) error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- m.Settle(t.Context(), flush, noMessages{}) }()
	return result
}

// complete records a collective that has succeeded.
func complete(m *Monitor, call wire.Fingerprint) {
	beginCollective(m, call)
	endCollective(m)
}

// Rank 1 is closing, which fails rank 0's collective. That is not rank 1's error if its data arrives.
func TestClosingRankFailsCollectives(t *testing.T) {
	withJob(t, func(t *testing.T, j *testJob) {
		acknowledged := make(chan struct{})
		closed := settleInBackground(t, j.monitors[1], flushUntil(acknowledged))

		beginCollective(j.monitors[0], wire.Fingerprint{})
		expect(t, j.monitors[0], failure{rank: 1, kind: errs.ErrPeerLeft})

		synctest.Wait()
		close(acknowledged)
		assert.NoError(t, <-closed)
	})
}

func TestOnlyFinalDepartureEndsAwait(t *testing.T) {
	withJob(t, func(t *testing.T, j *testJob) {
		awaiting, cancel := j.monitors[0].Await(t.Context(), 1)
		defer cancel()
		acknowledged := make(chan struct{})
		time.AfterFunc(opTimeout/2, func() { close(acknowledged) })

		require.NoError(t, j.monitors[1].Settle(t.Context(), flushUntil(acknowledged), noMessages{}))
		require.NoError(t, awaiting.Err())

		j.nodes[1].Leave(0)
		<-awaiting.Done()
		assert.ErrorIs(t, context.Cause(awaiting), errs.ErrPeerLeft)
	})
}

// Rank 0 has left with the store, and rank 1 waits for rank 2, which is frozen.
func TestClosingRankPingsWithoutStore(t *testing.T) {
	withJob(t, func(t *testing.T, j *testJob) {
		j.nodes[0].Leave(0)
		synctest.Wait()
		j.store.Close()
		j.freeze(2)

		closed := settleInBackground(t, j.monitors[1], flushUntil(nil))
		expect(t, j.monitors[1], failure{after: peerTimeout, rank: 2, kind: transport.ErrPeerLost})
		assert.ErrorIs(t, <-closed, transport.ErrPeerLost)
	})
}

// Rank 0 closes first and takes the store with it. The ranks differ only in their first call.
func TestHistoriesAreComparedWithoutStore(t *testing.T) {
	withJob(t, func(t *testing.T, j *testJob) {
		for rank, root := range []uint32{0, 0, 2} {
			complete(j.monitors[rank], wire.Fingerprint{Root: root})
			complete(j.monitors[rank], wire.Fingerprint{})
		}
		require.NoError(t, j.monitors[0].Settle(t.Context(), flushed, noMessages{}))
		j.nodes[0].Leave(2)
		synctest.Wait()
		j.store.Close()

		assert.NoError(t, j.monitors[1].Settle(t.Context(), flushed, noMessages{}))
		err := j.monitors[2].Settle(t.Context(), flushed, noMessages{})
		assert.ErrorIs(t, err, errs.ErrMismatch)
		assert.ErrorContains(t, err, "they differ in the root")
	})
}
