package p2p

import (
	"context"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/internal/sys/runclock"
	"github.com/ringo-ccl/ringo/observe"
)

// A Transfer is a set of messages that complete together. It must not be copied. Its exported methods,
// except for Expire, are safe for concurrent use.
type Transfer struct {
	e         *Engine
	operation *progress.Operation

	ops       list // those that are still attached
	total     int  // number of ops
	remaining int  // number of ops that are attached, or have yet to be
	unmatched int  // number of attached ops for which isUnmatched holds

	sends    bool // some op is a send
	blocking bool // the caller cannot go on to other operations
	callers  int  // goroutines in await for t

	callsBefore uint64 // poller.calls when the latest caller began to wait; see poller.awaitsRareMessage

	call  record.Wait  // initialized while t is awaited
	watch record.Watch // begun once Done has been called
	ended observe.Time // of the last op, or 0

	// These fields are for Engine.Awaited.
	collectives uint64 // the result of Health.Collectives when t first became awaited
	attempts    int    // the calls of Await that have returned before the completion

	stopLimit   context.CancelFunc // see limitRest
	stopInquiry context.CancelFunc // see inquire
	status      Status
	err         error
}

// Await waits until t has completed or ctx is done, and reports whether t has completed.
func (t *Transfer) Await(ctx context.Context) bool {
	t.e.Lock()
	defer t.e.Unlock()

	t.e.poller.calls++
	completed := t.e.poller.await(ctx, t)
	if !completed {
		t.operation.GaveUp = observe.Now()
		t.attempts++
	}
	return completed
}

// Done returns a channel that is closed when t has completed. From now on, t counts as awaited.
func (t *Transfer) Done() <-chan struct{} {
	t.e.Lock()
	defer t.e.Unlock()

	if !t.operation.Complete() {
		t.requestWatch()
		t.e.departures.scheduleOrphanCheck(nil)
	}
	return t.operation.Done()
}

// Status describes the message that a receive of t matched last.
func (t *Transfer) Status() Status {
	t.e.Lock()
	defer t.e.Unlock()
	return t.status
}

// Cancel withdraws t if it consists of unmatched receives, and reports whether it did.
func (t *Transfer) Cancel() bool {
	t.e.Lock()
	defer t.e.Unlock()
	return t.withdraw(errs.ErrWithdrawn)
}

// Expire implements [progress.Owner]. A message can always arrive just as a deadline passes, and must not be
// lost then. A receive that has matched therefore continues. The outcome depends on what t holds:
//
//	t consists of               outcome
//	unmatched receives only     it is withdrawn
//	any send                    the group is aborted
//	matched receives only       it completes as usual
//	receives of both kinds      the unmatched ones are withdrawn; after a deadline, see limitRest
//
// If the context has ended by its deadline, the outcome may be delayed while Ringo finds the straggler to name
// in the error; see overdue.go.
func (t *Transfer) Expire(err error) {
	timedOut := errors.Is(err, context.DeadlineExceeded)
	switch {
	case t.stopInquiry != nil: // the deadline has been reported before
	case t.canWithdraw() && timedOut:
		t.expireReceives()
	case t.canWithdraw():
		t.withdrawUnmatched(withdrawnBy(t.operation.Context()))
	case t.sends && timedOut:
		t.abortWithStraggler(health.ErrDeadline)
	case t.sends:
		t.e.ops.setError(err)
	case t.unmatched == 0 || t.e.ops.err != nil: // t ends by itself
	case errors.Is(err, context.Canceled):
		t.withdrawUnmatched(fmt.Errorf("batch: %d of %d receives have not matched a message: %w", t.unmatched, t.total, err))
	case t.stopLimit == nil:
		t.limitRest()
	}
}

// OutlastsContext reports whether t would continue after the end of its context; see Expire.
func (t *Transfer) OutlastsContext() bool {
	t.e.Lock()
	defer t.e.Unlock()
	return !t.operation.Complete() && !t.sends && !t.canWithdraw()
}

// limitRest handles a batch of receives that has reached its deadline after only some of them have matched. The
// others get the peer timeout to match too, and after that the group is aborted.
//
// The batch cannot simply fail with a timeout. A program that polls would repeat the whole batch, and overwrite
// the messages that it has already received.
func (t *Transfer) limitRest() {
	e := t.e
	pending, stop := context.WithCancel(context.Background())
	t.stopLimit = stop

	expire := func() {
		if finished := pending.Err() != nil; finished || t.unmatched == 0 {
			return
		}
		cause := fmt.Errorf("%w: %d of %d receives of a batch have not matched %v after its deadline (RINGO_PEER_TIMEOUT; "+
			"to poll a batch, start it and pass the deadline to Wait)", errs.ErrTimeout, t.unmatched, t.total, e.cfg.PeerTimeout)
		t.abortWithStraggler(cause)
	}

	limit, _ := runclock.WithLimit(pending, e.cfg.PeerTimeout, nil, e.cfg.Held) // stop releases it
	context.AfterFunc(limit, func() { e.update(expire) })
}

// withdrawnBy returns the error of a transfer that is withdrawn because ctx has ended.
func withdrawnBy(ctx context.Context) error {
	return fmt.Errorf("%w: %w", errs.ErrWithdrawn, ctxerr.Of(ctx))
}

// canWithdraw reports whether t can end without any effect, which requires that all of its ops are unmatched
// receives. If a partly completed batch were withdrawn, the caller could not tell which messages have been
// transferred.
func (t *Transfer) canWithdraw() bool {
	return !t.operation.Complete() && t.unmatched == t.total && t.e.ops.err == nil
}

// withdraw ends t with err if it can be withdrawn, and reports whether it did.
func (t *Transfer) withdraw(err error) bool {
	if !t.canWithdraw() {
		return false
	}
	t.withdrawUnmatched(err)
	return true
}

// withdrawUnmatched ends the unmatched receives of t with err.
func (t *Transfer) withdrawUnmatched(err error) {
	for o := t.ops.head(); o != nil; {
		next := t.after(o) // first, because o may be recycled
		if o.isUnmatched() {
			t.e.matcher.inbox(o.Peer).wanted = true
			t.withdrawOp(o, err)
		}
		o = next
	}
	t.e.poller.wake() // it may be waiting for t, or have nothing left to wait for
}

// failOrphan ends o, an unmatched receive or probe of t whose source has left, with err. The rest of a batch continues as
// if o had never been part of it.
func (t *Transfer) failOrphan(o *op, err error) {
	t.total--
	t.withdrawOp(o, err)
}

// withdrawOp ends o, an unmatched receive or probe of t, with err. No peer knows of it.
func (t *Transfer) withdrawOp(o *op, err error) {
	t.e.noteMiss(o)
	t.e.matcher.remove(o)
	t.unmatched--
	o.detach(err)
	t.e.ops.recycle(o)
}

// awaited reports whether a caller waits for t, or may be doing so on a channel.
func (t *Transfer) awaited() bool { return t.callers > 0 || t.watch.Begun() }

// attach adds o to t.
func (t *Transfer) attach(o *op) {
	o.transfer = t
	t.ops.link(&o.inTransfer, o)
	if o.isUnmatched() {
		t.unmatched++
	}
}

// after returns the op of t that follows o, or nil.
func (t *Transfer) after(o *op) *op {
	if next := o.inTransfer.next; next != nil {
		return next.op
	}
	return nil
}

// detach removes o, which has ended with err, from t.
func (t *Transfer) detach(o *op, err error) {
	t.ops.unlink(&o.inTransfer)
	o.transfer = nil
	if err != nil {
		t.err = err
	}

	t.remaining--
	if t.remaining == 0 {
		t.finish(t.err)
	}
}

// finish completes t.
func (t *Transfer) finish(err error) {
	if t.watch.Begun() {
		t.endWatch()
	}
	if t.stopLimit != nil {
		t.stopLimit()
	}
	if t.stopInquiry != nil {
		t.stopInquiry()
	}

	t.e.ops.pending--
	t.operation.Finish(err)
}
