package p2p

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/observe"
)

// When a message misses its deadline, the error names the straggler. That need not be the message's peer: rank
// 0 may wait for rank 1, which is itself waiting for rank 2. Finding the straggler takes an inquiry, in which
// all ranks report through the store what they are waiting for (health.Monitor.Overdue). This file starts the
// inquiries of this rank, and describes this rank's messages for the inquiries of others.
//
// Programs give a receive a deadline for two reasons, and the Engine cannot know which one applies. It goes by
// how long the receive has waited; see expireReceives.
//
//   - As a limit. A stage of a pipeline waits for 4 s, and then excludes the straggler. Its receive stays
//     pending during the inquiry, so it returns one round trip to the store after the deadline.
//   - To poll. A server waits for 1 ms, does other work, and tries again. An inquiry for each of its calls
//     would take as long as the call, and would load the store. So an inquiry runs in the background about once
//     per second, and the errors repeat its result. Until there is a result, they name no rank.

const (
	// minUnanswered is how long the receives from a source must have waited in vain before there is any inquiry.
	minUnanswered = 20 * time.Millisecond
	// While a program polls, the interval between inquiries grows up to maxInquiryInterval; see also inquiryInterval.
	maxInquiryInterval = time.Second
	// resultLifetime is how long errors repeat the result of an inquiry.
	resultLifetime = 2 * maxInquiryInterval
)

// A miss records that receives or probes from one source have ended without a message. It lasts until a message with
// their tag matches, so a program that polls has a single miss for all its attempts. The zero value means that there is none.
type miss struct {
	wait health.Wait // of the first attempt, but Ended is that of the latest
	tag  int

	unanswered time.Duration   // the sum of the waits that have reached their deadlines
	result     *errs.RankError // of the latest inquiry, or nil
	resultAt   observe.Time
}

func (m *miss) exists() bool { return m.wait.Ended != 0 }

// isRepeatedBy reports whether one of waits is a further attempt for the message of m.
func (m *miss) isRepeatedBy(waits []health.Wait) bool {
	return slices.ContainsFunc(waits, func(wait health.Wait) bool { return wait.Polls && wait.Peer == m.wait.Peer })
}

// noteMatch ends the misses that a message from this source with the given tag answers.
func (in *inbox) noteMatch(tag int) {
	in.missed.noteMatch(tag)
	in.anySource.missed.noteMatch(tag)
}

func (m *miss) noteMatch(tag int) {
	if m.exists() && (m.tag == tag || m.tag == Any) {
		*m = miss{}
	}
}

// noteMiss records that the caller of o, an unmatched receive or probe, stops waiting for it.
func (e *Engine) noteMiss(o *op) *miss {
	m := &e.matcher.inbox(o.Peer).missed
	if m.exists() && m.tag == o.Tag {
		m.wait.Polls = m.wait.Polls || m.wait.ID != o.id // the same op is no new attempt; expireReceives and withdrawOp both note it
	} else {
		m.wait = e.describeWait(o)
		m.wait.Polls = o.Kind == poll
		m.tag = o.Tag
		if t := o.transfer; !t.blocking && !t.awaited() && t.attempts == 0 { // t.collectives is not set
			m.wait.Collectives = e.cfg.Health.Collectives()
		}
	}

	// TryProbe ends at once, and is too short for another reading of the clock.
	m.wait.Ended = o.start
	if o.Kind != poll {
		m.wait.Ended = observe.Now()
	}
	return m
}

// describeWait describes o, which is attached to a transfer.
func (e *Engine) describeWait(o *op) health.Wait {
	ctx := o.transfer.operation.Context()
	_, hasDeadline := ctx.Deadline()
	wait := health.Wait{
		Limited:     hasDeadline,
		ID:          o.id,
		Name:        o.Name(),
		Seq:         o.number,
		Peer:        -1,
		Activity:    e.peers.activity,
		Began:       o.start,
		Underway:    o.underway,
		Idle:        record.IsIdle(ctx),
		Collectives: o.transfer.collectives,
	}
	if o.peer != nil {
		wait.Peer = o.peer.rank
		wait.Activity = o.peer.activity
	}
	return wait
}

// Awaited implements [health.MessageEngine].
func (e *Engine) Awaited() []health.Wait {
	e.Lock()
	defer e.Unlock()

	current := e.currentWaits()
	waits := slices.Clone(current)
	for _, in := range append(slices.Clip(e.matcher.used), &e.matcher.anySource) {
		if in.missed.exists() && !in.missed.isRepeatedBy(current) {
			waits = append(waits, in.missed.wait)
		}
	}
	return waits
}

// Calls implements [health.MessageEngine].
func (e *Engine) Calls() uint64 {
	e.Lock()
	defer e.Unlock()
	return e.poller.calls + e.starts
}

// currentWaits describes the incomplete messages that callers are waiting for, or have waited for in vain.
func (e *Engine) currentWaits() (waits []health.Wait) {
	for o := range e.ops.live.all() {
		t := o.transfer
		if t == nil || !o.isRecorded() || (!t.awaited() && t.attempts == 0) {
			continue
		}

		wait := e.describeWait(o)
		wait.Latest = t.callsBefore == e.poller.calls
		wait.Polls = t.attempts > 1
		if !t.awaited() {
			wait.Ended = t.operation.GaveUp
		}

		m := &e.matcher.inbox(o.Peer).missed
		if repeats := o.isUnmatched() && m.exists() && m.tag == o.Tag; repeats {
			wait.Collectives = m.wait.Collectives
			wait.Began = m.wait.Began
			wait.Polls = true
		}
		waits = append(waits, wait)
	}
	return waits
}

// oldestWait returns the oldest op of t that is not yet underway, or else the oldest. t is incomplete.
func (t *Transfer) oldestWait() *op {
	o := t.ops.head()
	for o != nil && o.underway {
		o = t.after(o)
	}
	return cmp.Or(o, t.ops.head())
}

// inquire looks for the straggler in the background, while t continues. It then calls conclude with the lock
// held, and with an error that wraps cause and names the straggler. It does not call conclude if t has
// completed or the group has been aborted meanwhile.
func (t *Transfer) inquire(wait health.Wait, cause error, conclude func(*errs.RankError)) {
	e := t.e
	pending, stop := context.WithCancel(context.Background())
	t.stopInquiry = stop

	e.connector.tasks.Go(func() {
		defer stop()
		err := e.cfg.Health.Overdue(pending, wait, cause)
		e.update(func() {
			if finished := pending.Err() != nil; !finished { // a finished t may have been reused for another transfer
				t.stopInquiry = nil
				conclude(err)
			}
		})
	})
}

// abortWithStraggler aborts the group with an error that wraps cause and names the process that is delaying t.
func (t *Transfer) abortWithStraggler(cause error) {
	e := t.e
	if e.ops.err != nil {
		return
	}

	t.inquire(e.describeWait(t.oldestWait()), cause, func(err *errs.RankError) { e.ops.setError(err) })
}

var errWithdrawnAtDeadline = fmt.Errorf("%w: %w", errs.ErrWithdrawn, health.ErrDeadline)

// expireReceives withdraws t, which consists of unmatched receives and has reached its deadline. If the
// deadline looks like a limit, t first stays pending during an inquiry, so that its error names the straggler.
// If the program seems to be polling, t ends at once with the result of a recent inquiry, if there is one, and
// a new inquiry starts in the background when it is due.
func (t *Transfer) expireReceives() {
	e := t.e
	o := t.ops.head()
	m := e.noteMiss(o)

	now := m.wait.Ended
	waited := now.Sub(o.start)
	earlier := m.unanswered
	m.unanswered += waited

	wait := e.describeWait(o)
	wait.Began = now - observe.Time(m.unanswered)
	interval := inquiryInterval(e.cfg.Size, earlier)
	isDue := m.unanswered >= minUnanswered && (e.lastInquiry == 0 || now.Sub(e.lastInquiry) >= interval)

	switch {
	case waited >= interval, isDue && waited >= earlier: // the deadline is long, or the program has not polled so far
		e.lastInquiry = now
		t.inquire(wait, errWithdrawnAtDeadline, func(err *errs.RankError) {
			m.setResult(wait, err)
			if t.canWithdraw() {
				t.withdrawUnmatched(err)
			} else { // a message has matched meanwhile
				t.Expire(context.DeadlineExceeded)
			}
		})
		return

	case isDue:
		e.lastInquiry = now
		e.connector.tasks.Go(func() {
			err := e.cfg.Health.Overdue(context.Background(), wait, errWithdrawnAtDeadline)
			e.update(func() { m.setResult(wait, err) })
		})
	}

	if m.result == nil || now.Sub(m.resultAt) > resultLifetime {
		t.withdrawUnmatched(e.cfg.Health.Unanswered(wait, errWithdrawnAtDeadline))
		return
	}
	err := *m.result // a copy, because an earlier caller has that error
	err.Op = wait.Name
	t.withdrawUnmatched(&err)
}

// setResult stores the result of an inquiry about wait, unless the message has arrived since.
func (m *miss) setResult(wait health.Wait, err *errs.RankError) {
	if beganBefore := m.exists() && m.wait.ID <= wait.ID; beganBefore {
		m.result = new(*err)
		m.resultAt = observe.Now()
	}
}

// inquiryInterval returns the least time between two inquiries on behalf of receives, in a group of the given size.
// unanswered is the time for which the program has already polled in vain. A receive that has by itself waited for
// the interval always inquires.
//
// All n ranks may be polling, and each of their inquiries gets n replies. An interval of at least n² ms
// therefore keeps the load on the store below 1,000 replies per second.
func inquiryInterval(size int, unanswered time.Duration) time.Duration {
	const shortest = 100 * time.Millisecond
	forSize := time.Duration(size) * time.Duration(size) * time.Millisecond
	return max(shortest, forSize, min(unanswered, maxInquiryInterval))
}
