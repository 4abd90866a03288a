package p2p

import (
	"errors"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/observe"
)

// This file records in observe.Account how long callers wait, and for whom. A stall is a wait for a peer to act.
//
// While a caller waits for a transfer, the time counts as a stall until the peers have made the matching calls.
// For a long message, the stall ends when the receive matches or the send is cleared, and the remaining time
// counts as moving data. A short message completes as soon as it matches, so its whole wait is a stall. If a
// transfer has several short messages, the stall lasts until the last one completes, and is attributed to the
// peer of that message.

// isLong reports whether o exceeds the eager limit, so that moving its data takes noticeable time after the
// match. If grown credit lets such a send be eager after all, the sender never learns of the match, and the
// send is accounted like a short one.
func (o *op) isLong() bool { return o.peer != nil && o.size > o.peer.eagerLimit && !o.isProbe() }

// openAccount prepares the accounting of t, which is incomplete, unless it is already awaited.
func (t *Transfer) openAccount(now observe.Time) {
	if t.awaited() {
		return
	}

	if t.attempts == 0 {
		t.collectives = t.e.cfg.Health.Collectives()
	}
	t.call.Init(t.e.cfg.Log)
	t.beginStall(now)
}

// enterAccount records that a caller, which t.callers does not count yet, blocks on t.
func (t *Transfer) enterAccount() {
	// Reading the clock would be a measurable part of a short message, so use the times of the flight record.
	now := t.ops.head().start
	if !t.blocking {
		now = observe.Now()
	}
	t.openAccount(now)
	t.call.Enter(now)
}

// holdsUpProcess reports whether the process seems to be held up by t. That is so if a caller waits for t,
// unless the log regards that caller as a goroutine that listens on the side, as for a stop message; see
// [record.Wait.Overtaken].
func (t *Transfer) holdsUpProcess() bool {
	if t.callers > 0 {
		return !t.call.Overtaken()
	}
	return t.watch.Begun()
}

// leaveAccount records that a caller, which t.callers no longer counts, continues.
func (t *Transfer) leaveAccount() {
	now := t.ended
	if now == 0 {
		now = observe.Now()
	}
	if !t.awaited() {
		t.call.EndStall(now)
	}
	t.call.Leave(now)
}

// requestWatch records a call of Done on t, which is incomplete.
func (t *Transfer) requestWatch() {
	now := observe.Now()
	t.openAccount(now)
	t.watch.Request(&t.call, now)
}

// endWatch records that t, which is watched, completes.
func (t *Transfer) endWatch() {
	now := observe.Now()
	t.call.EndStall(now)
	t.watch.End(now)
}

// beginStall begins a stall if a peer of t has not made the matching call.
func (t *Transfer) beginStall(now observe.Time) {
	if o := t.oldestUnanswered(nil); o != nil {
		t.call.BeginStall(o.peerRank(), now)
	}
}

// oldestUnanswered returns the oldest op other than ended whose peer has not made the matching call, or nil.
func (t *Transfer) oldestUnanswered(ended *op) *op {
	// A transfer with thousands of long messages must not be searched once for each.
	const maxSearched = 64

	o := t.ops.head()
	for searched := 0; o != nil && searched < maxSearched; searched++ {
		if o != ended && !o.underway {
			return o
		}
		o = t.after(o)
	}
	return nil
}

// beginData records that the peer of o has made the matching call.
func (o *op) beginData() {
	if !o.isLong() {
		return
	}

	now := observe.Now()
	o.underway = true
	o.answered = now
	if t := o.transfer; t != nil && t.awaited() {
		t.endStall(o, now)
		t.beginStall(now)
	}
}

// logEnd records that o, which is still attached to t, has ended with err.
func (t *Transfer) logEnd(o *op, err error) {
	now := observe.Now()
	t.endOp(o, now)
	if err == nil {
		t.count(o, now)
	}

	operation := o.describe()
	operation.End = now
	if err != nil && errors.Is(err, errs.ErrWithdrawn) { // not a failure
		operation.Withdrawn = true
		operation.Bytes = 0
		err = nil
	}
	t.e.cfg.Log.EndMessage(t.operation.Context(), operation, err)
}

// endOp records that o, which is still attached to t, has ended at now.
func (t *Transfer) endOp(o *op, now observe.Time) {
	if t.remaining > 1 {
		t.redirectStall(o)
		return
	}

	t.ended = now
	if o.answered == 0 { // t has waited for the peer of o the longest
		t.endStall(o, now)
	}
}

// count adds o, which is still attached to t and has succeeded at now, to the traffic of its group.
func (t *Transfer) count(o *op, now observe.Time) {
	if o.isProbe() {
		return
	}

	var running time.Duration
	if o.answered != 0 {
		running = now.Sub(o.answered)
	}
	mode := record.Mode{Concurrent: !t.blocking || t.total > 1, Eager: o.answered == 0}
	t.e.cfg.Log.CountMessage(o.Kind == Send, o.Peer, o.Data.Len(), mode, running)
}

// redirectStall is called when o has ended and t has other ops left. It attributes the current stall to a peer
// that t is still waiting for. Someone may read the account during the stall, and would otherwise see it
// charged to o's peer, which has already answered.
func (t *Transfer) redirectStall(o *op) {
	if !t.call.Stalled() {
		return
	}
	if next := t.oldestUnanswered(o); next != nil {
		t.call.SetPeer(next.peerRank())
	}
}

// endStall attributes the current stall of t, if there is one, to o.
func (t *Transfer) endStall(o *op, now observe.Time) {
	if !t.call.Stalled() {
		return
	}

	t.call.SetPeer(o.peerRank())
	if stall := t.call.EndStall(now); stall.Peer != observe.AnyPeer {
		o.stall = stall
	}
}

// peerRank returns the rank of o's peer, or observe.AnyPeer.
func (o *op) peerRank() int {
	if o.peer == nil {
		return observe.AnyPeer
	}
	return o.peer.rank
}
