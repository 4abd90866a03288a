package health

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/transport"
)

func newTestBlamer() *blamer {
	members := []membership.Member{{LaunchRank: 0}, {LaunchRank: 1}, {LaunchRank: 2}}
	return &blamer{roster: &roster{members: members}, ops: new(record.Log), peerTimeout: peerTimeout}
}

func TestLatchShowsTheFirstErrorOnceReleased(t *testing.T) {
	var l latch
	l.init()
	first := errors.New("first")
	l.OnAbort(func(error) { assert.NoError(t, l.Err(), "visible before the evidence is saved") })

	assert.Equal(t, first, l.claim(first))
	assert.Equal(t, first, l.claim(errors.New("second")))
	assert.NoError(t, l.ctx.Err())

	l.release(func(err error) { assert.Equal(t, first, err) })
	assert.ErrorIs(t, l.Err(), first)
	assert.Equal(t, first, context.Cause(l.ctx))
}

func TestSilenceMattersOnlyDuringALongWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &peers{blame: newTestBlamer()}
		state := &membership.State{Findings: []membership.Finding{{Rank: 2, State: membership.Silent}}}

		p.need(2, peerTimeout/2)
		p.need(1, peerTimeout)
		assert.Nil(t, p.silence(state))
		p.need(2, peerTimeout)
		assert.ErrorIs(t, p.silence(state), transport.ErrPeerLost)
		<-time.After(peerTimeout / 4) // the operation has completed
		assert.Nil(t, p.silence(state))
	})
}

func TestRelayPassesOnlyTheFirstFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent atomic.Int32
		r := &relay{size: 3, timeout: peerTimeout, hostsStore: func() bool { return false }}
		r.send = func(ctx context.Context, _ int, _ membership.Relayed) error {
			sent.Add(1)
			<-ctx.Done()
			return ctx.Err()
		}
		r.init()
		defer r.close()

		start := time.Now()
		first := r.start(membership.Relayed{}, new(errs.RankError), nil)
		assert.Same(t, first, r.start(membership.Relayed{}, new(errs.RankError), nil))
		<-first.confirmed.Done()
		assert.Less(t, time.Since(start), PublishTimeout)
		assert.EqualValues(t, 2, sent.Load())
	})
}

func TestWatchdogRestartsTheClockOfAnActivePeer(t *testing.T) {
	w := &watchdog{cfg: &Config{Related: new(Related)}}
	assert.Empty(t, w.advanceMessages([]Wait{{ID: 1}, {ID: 2}}, time.Second))

	stalls := w.advanceMessages([]Wait{{ID: 1, Activity: 1}, {ID: 2}}, time.Second)
	assert.Equal(t, []stall{{Wait{ID: 2}, verdict{waited: time.Second}}}, stalls)
}

func TestAnySourceNeedsOnlyTheLastSender(t *testing.T) {
	w := &watchdog{blamer: newTestBlamer()}
	_, ok := w.neededPeer(&membership.State{}, -1)
	assert.False(t, ok)

	rank, ok := w.neededPeer(&membership.State{Findings: []membership.Finding{{Rank: 1, State: membership.Silent}}}, -1)
	assert.True(t, ok)
	assert.Equal(t, 2, rank)
}
