package p2p

import (
	"context"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/lifecycle"
	"github.com/ringo-ccl/ringo/internal/engine/account"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/observe"
)

// MatchedGrace is how long a receive that has matched a message may continue after its context has ended.
// Without it, a deadline that coincides with the arrival would abort the group.
const MatchedGrace = time.Second

// A Transfer is a set of messages that complete together. It must not be copied. Its exported methods,
// except for Expire, are safe for concurrent use.
type Transfer struct {
	e  *Engine
	op *lifecycle.Operation

	// The ops of a transfer are created together, so they are in one stretch of Engine.live, with none
	// but its own detached ops between them.
	oldest           *op // that is still attached
	newestID         uint64
	total, remaining int // numbers of ops
	unmatched        int // number of ops for which isUnmatched holds

	sends    bool // some op is a send
	blocking bool // the caller cannot go on to other operations
	callers  int  // in await

	call  account.Call  // initialized while t is awaited
	watch account.Watch // of Done
	ended observe.Time  // of the last op, or 0

	status Status
	err    error
	grace  *time.Timer // see MatchedGrace
}

// begin makes t an empty transfer that completes o.
func (e *Engine) begin(ctx context.Context, t *Transfer, o *lifecycle.Operation, r lifecycle.Resources) {
	e.recordReceive()

	*t = Transfer{e: e, op: o}
	e.Begin(ctx, o, t, r)
	e.pending++
}

// Await waits until t has completed or ctx is done, and reports whether t has completed.
func (t *Transfer) Await(ctx context.Context) bool {
	t.e.Lock()
	defer t.e.Unlock()
	return t.e.await(ctx, t)
}

// Done returns a channel that is closed when t has completed. From now on, t counts as awaited.
func (t *Transfer) Done() <-chan struct{} {
	t.e.Lock()
	defer t.e.Unlock()

	if !t.op.Complete() {
		t.requestWatch()
	}
	return t.op.Done()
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

// Expire implements [lifecycle.Owner].
func (t *Transfer) Expire(err error) {
	e := t.e
	if t.withdraw(withdrawnBy(t.op.Context())) {
		return
	}
	if t.sends {
		e.setError(err)
		return
	}

	var grace *time.Timer
	grace = time.AfterFunc(MatchedGrace, func() {
		e.Lock()
		defer e.Unlock()
		if t.grace == grace { // otherwise t has finished meanwhile
			e.setError(err)
		}
	})
	t.grace = grace
}

// withdrawnBy returns the error of a transfer that is withdrawn because ctx has ended.
func withdrawnBy(ctx context.Context) error {
	return fmt.Errorf("%w: %w", errs.ErrWithdrawn, ctxerr.Of(ctx))
}

// withdraw ends t with err, and reports whether it did. It does so only if all ops of t are unmatched
// receives. Otherwise the caller could not tell which messages have been transferred.
func (t *Transfer) withdraw(err error) bool {
	if t.op.Complete() || t.unmatched < t.total || t.e.err != nil {
		return false
	}
	t.e.withdrawAll(t, err)
	return true
}

// withdrawAll ends t with err. Its remaining ops must be unmatched receives.
func (e *Engine) withdrawAll(t *Transfer, err error) {
	for t.oldest != nil {
		o := t.oldest
		e.unmatchedListOf(o).remove(o)
		e.detach(o, err)
		e.recycle(o)
	}
	e.wakePoller() // it may be waiting for t, or have nothing left to wait for
}

// awaited reports whether a caller waits for t, or may be doing so on a channel.
func (t *Transfer) awaited() bool { return t.callers > 0 || t.watch.Begun() }

// attach adds o, the newest live op, to t.
func (t *Transfer) attach(o *op) {
	o.transfer = t
	t.newestID = o.id
	if t.oldest == nil {
		t.oldest = o
	}
	if o.isUnmatched() {
		t.unmatched++
	}
}

// after returns the op of t that follows o, or nil.
func (t *Transfer) after(o *op) *op {
	next := o.newer
	for next != nil && next.transfer == nil && next.id < t.newestID {
		next = next.newer
	}
	if next == nil || next.transfer != t {
		return nil
	}
	return next
}

// detach removes o, which has ended with err, from t.
func (t *Transfer) detach(o *op, err error) {
	if t.oldest == o {
		t.oldest = t.after(o)
	}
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
	if t.grace != nil {
		t.grace.Stop()
		t.grace = nil
	}
	if t.watch.Begun() {
		t.endWatch()
	}
	t.e.pending--
	t.op.Finish(err)
}
