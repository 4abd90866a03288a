package lifecycle

import (
	"context"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
)

// HandoffDelay is how long started operations are left to their callers before a background goroutine
// takes over. Callers usually wait sooner, and waking another goroutine takes longer than a small
// operation.
const HandoffDelay = 200 * time.Microsecond

// A Tracker holds the running operations of one scheduler. Its mutex guards them, and whatever else the
// scheduler puts under it. Unless a method says otherwise, its caller holds that lock.
type Tracker struct {
	sync.Mutex
	// Heap is the heap of the operations' holds.
	Heap *buffers.Heap
	// OnHandoff runs on a goroutine of its own, with the lock held, HandoffDelay after ScheduleHandoff.
	OnHandoff func()

	latest *watcher // kept even without operations, because most of them share a context

	timer     *time.Timer
	scheduled bool // the timer is set
}

// Begin starts a run of o, which is new or has been collected. o owns r from now on.
func (t *Tracker) Begin(ctx context.Context, o *Operation, owner Owner, r Resources) {
	o.tracker = t
	o.ctx = ctx
	o.owner = owner
	o.resources = r
	o.reusable = r.Runs != nil
	o.done = nil
	o.complete.Store(false)

	if r.Runs != nil {
		r.Runs.Add(1)
	}
}

// ScheduleHandoff arranges for a call of OnHandoff, unless one is already due.
func (t *Tracker) ScheduleHandoff() {
	if t.scheduled {
		return
	}

	t.scheduled = true
	if t.timer == nil {
		t.timer = time.AfterFunc(HandoffDelay, t.handoff)
	} else {
		t.timer.Reset(HandoffDelay)
	}
}

func (t *Tracker) handoff() {
	t.Lock()
	defer t.Unlock()
	t.scheduled = false
	t.OnHandoff()
}

// Stop releases the timer and the watched context. OnHandoff may still be called once.
func (t *Tracker) Stop() {
	if t.timer != nil {
		t.timer.Stop()
	}

	latest := t.latest
	t.latest = nil
	t.stopIfUnused(latest)
}

// A watcher expires the running operations that share a context. Attaching a function to a context
// allocates, so operations do not do that one by one.
type watcher struct {
	done  <-chan struct{}
	stop  func() bool
	first *Operation // the others follow through Operation.next
}

// Watch arranges for Owner.Expire to be called if ctx, with which o began, ends before o does. The
// caller must not hold the lock.
func (t *Tracker) Watch(ctx context.Context, o *Operation) {
	done := ctx.Done()
	if done == nil || o.Complete() {
		return
	}

	t.Lock()
	defer t.Unlock()
	if o.Complete() {
		return
	}

	w := t.watcherFor(ctx, done)
	o.watcher = w
	o.next = w.first
	if o.next != nil {
		o.next.prev = o
	}
	w.first = o
}

// watcherFor returns a watcher of ctx that has not fired yet.
func (t *Tracker) watcherFor(ctx context.Context, done <-chan struct{}) *watcher {
	previous := t.latest
	if previous != nil && previous.done == done {
		return previous
	}

	w := &watcher{done: done}
	w.stop = context.AfterFunc(ctx, func() { t.expire(w) })
	t.latest = w
	t.stopIfUnused(previous)
	return w
}

// expire expires the operations of w, whose context has ended. The caller does not hold the lock.
func (t *Tracker) expire(w *watcher) {
	t.Lock()
	defer t.Unlock()

	if t.latest == w { // a later operation with this context needs a watcher that will still fire
		t.latest = nil
	}
	for w.first != nil {
		o := w.first
		t.unwatch(o)
		o.Expire()
	}
}

// unwatch removes o from its watcher, if it has one.
func (t *Tracker) unwatch(o *Operation) {
	w := o.watcher
	if w == nil {
		return
	}

	if o.prev != nil {
		o.prev.next = o.next
	} else {
		w.first = o.next
	}
	if o.next != nil {
		o.next.prev = o.prev
	}
	o.watcher = nil
	o.prev = nil
	o.next = nil

	t.stopIfUnused(w)
}

// stopIfUnused detaches w from its context unless it is still needed. w may be nil.
func (t *Tracker) stopIfUnused(w *watcher) {
	if w != nil && w != t.latest && w.first == nil {
		w.stop()
	}
}
