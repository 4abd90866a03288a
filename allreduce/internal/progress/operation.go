package progress

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/observe"
)

// An Operation is the state of one run of a request. It must not be copied.
//
//	      Tracker.Begin              Finish
//	new ----------------> running ----------> complete
//	                       ^    |                  |
//	                       |    +-- Owner.Expire   |
//	                       +---- Tracker.Begin ----+
//
// Unless a method says otherwise, its caller holds the lock of the Tracker.
type Operation struct {
	// GaveUp is when a caller last stopped waiting for this run before it had completed, or 0. The scheduler sets it.
	// A program that polls with Work.Wait still counts as waiting between its calls.
	GaveUp observe.Time

	tracker   *Tracker
	ctx       context.Context
	owner     Owner
	resources Resources

	err      error // constant once complete is set
	complete atomic.Bool

	// The channels are created on demand.
	done   chan struct{} // closed on completion
	wakeup chan struct{} // holds a token after Wake; unlike done, it can be reused

	watcher    *watcher // of ctx, or nil
	prev, next *Operation
}

// An Owner is the scheduler's part of an operation.
type Owner interface {
	// Expire reports that the context of the running operation has ended with err. The Owner ends the operation,
	// unless that would lose a message: a receive that has already matched, for example, goes on. Expire is called
	// with the lock held, and must not block.
	Expire(err error)
}

// Resources lists what an operation keeps in use until it finishes. Either field may be nil.
type Resources struct {
	// Hold keeps the buffers from being freed.
	Hold *buffers.Hold
	// Runs counts the incomplete runs of a persistent request.
	Runs *atomic.Int32
}

// Context returns the context of a running operation.
func (o *Operation) Context() context.Context { return o.ctx }

// Finish completes o with err, which may be nil. Its buffers must no longer be accessed.
func (o *Operation) Finish(err error) {
	o.tracker.unwatch(o)
	if hold := o.resources.Hold; hold != nil {
		o.tracker.heap.Recycle(hold)
	}
	if o.resources.Runs != nil {
		o.resources.Runs.Add(-1)
	}

	// After an abort, err is the group's error, which may come from another operation or rank. If this operation's
	// own context has ended too, the caller should still be able to tell from the error.
	o.err = nil
	if err != nil {
		o.err = errs.AttachContext(o.ctx, err)
	}
	o.ctx = nil
	o.resources = Resources{}

	o.complete.Store(true)
	if o.done != nil {
		close(o.done)
		o.tracker.set.EndWait() // see Done
	}
	o.Wake()
}

// Expire tells the Owner that the context of o has ended, unless o has completed. A blocking call uses it
// instead of [Tracker.WatchContext]: its caller waits with the operation's own context, and therefore notices
// the end itself.
func (o *Operation) Expire() {
	if !o.Complete() {
		o.owner.Expire(o.ctx.Err())
	}
}

// Overdue reports whether o is still running after the deadline of its context. The caller does not hold the lock.
func (o *Operation) Overdue() bool {
	o.tracker.Lock()
	ctx := o.ctx
	o.tracker.Unlock()
	return ctx != nil && IsPastDeadline(ctx)
}

// IsPastDeadline reports whether the deadline of ctx has passed, even if ctx is not done yet.
func IsPastDeadline(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ok && !time.Now().Before(deadline)
}

// Complete reports whether o has finished. It needs no lock.
func (o *Operation) Complete() bool { return o.complete.Load() }

// Err returns the error of a complete operation. It needs no lock.
func (o *Operation) Err() error { return o.err }

// Done returns a channel that is closed when o has finished.
//
// Ringo cannot see when a goroutine blocks on that channel. The first call of Done therefore counts as a wait
// ([Set.BeginWait]) that lasts until o finishes, even if nobody ever receives from the channel.
func (o *Operation) Done() <-chan struct{} {
	if o.done != nil {
		return o.done
	}

	o.done = make(chan struct{})
	if o.Complete() {
		close(o.done)
	} else {
		o.tracker.set.BeginWait()
	}
	return o.done
}

// Sleep waits until o has finished, Wake is called or stop is closed. It releases the lock meanwhile. It may
// return early, because a Wake from an earlier run of o can still be pending, so call it in a loop.
func (o *Operation) Sleep(stop <-chan struct{}) {
	if o.Complete() {
		return
	}
	if o.wakeup == nil {
		o.wakeup = make(chan struct{}, 1)
	}

	o.tracker.Unlock()
	select {
	case <-o.wakeup:
	case <-stop:
	}
	o.tracker.Lock()

	if o.Complete() {
		o.Wake() // Finish leaves a single token, so each sleeper wakes the next
	}
}

// Wake makes one current or future call of Sleep return.
func (o *Operation) Wake() {
	if o.wakeup == nil {
		return
	}
	select {
	case o.wakeup <- struct{}{}:
	default:
	}
}
