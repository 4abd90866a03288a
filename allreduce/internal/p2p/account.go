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
// A transfer with a caller stalls until its peers have made the matching calls. For a long message, that is when
// the receive matches or the send is cleared, and the rest of the time is transferring. A short message
// completes at that moment. Of several, only the last ends the stall, so that the time goes to the latest peer.

// isLong reports whether the data of o takes long after the match. A send that grown credit has made eager never
// learns of the match, and counts as short.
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

// holdsUpProcess reports whether a caller waits for t, other than a goroutine that merely listens.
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

// redirectStall names a peer for which t is still waiting now that o has ended. The account may be read during the
// stall, and would otherwise charge it to a peer that has long answered.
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
