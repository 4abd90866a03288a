package progress

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
)

// A Scheduler is what a [Set] needs to advance the operations of a [Tracker]. Its methods are called with the lock
// of the Tracker held.
type Scheduler interface {
	// Poll advances the unattended scheduler without blocking, and may release the lock meanwhile. It reports
	// whether there is work that only a driver can do. Unless includeRare is set, it does nothing if the scheduler
	// only waits for rare messages.
	Poll(includeRare bool) (needsDriver bool)
	// DriveInBackground runs the scheduler until its work is done or a caller takes over, or starts or wakes a
	// goroutine that does so. It is called on a goroutine of its own.
	DriveInBackground()
	// TakeCallerProgress reports whether the application's own calls have advanced the scheduler since the
	// previous TakeCallerProgress, and well enough that a background driver would only get in their way. The Set
	// postpones the handoff while the result is true.
	TakeCallerProgress() bool
}

// A Tracker holds the running operations of one scheduler, and tells [Set] whether the scheduler needs a
// driver. Its mutex guards the operations, and whatever else the scheduler puts under it. Unless a method says
// otherwise, its caller holds that lock.
type Tracker struct {
	sync.Mutex
	heap   *buffers.Heap // takes back the Resources.Hold of each finished operation
	latest *watcher      // of the latest context; kept without operations, because the next one probably uses it too

	set        *Set
	scheduler  Scheduler
	unattended atomic.Bool // the scheduler has work and no driver
	standingBy bool        // a goroutine is in standBy
	stopped    bool

	// These methods are stored so that starting them does not allocate.
	driveFunc, afterDelayFunc, standByFunc func()
}

// Init prepares t, and adds it to set until Stop. The caller need not hold the lock.
func (t *Tracker) Init(heap *buffers.Heap, set *Set, scheduler Scheduler) {
	t.heap = heap
	t.set = set
	t.scheduler = scheduler
	t.driveFunc = t.drive
	t.afterDelayFunc = t.afterDelay
	t.standByFunc = t.standBy
	set.add(t)
}

// Begin starts a run of o, which is new or complete. o owns r from now on.
func (t *Tracker) Begin(ctx context.Context, o *Operation, owner Owner, r Resources) {
	o.GaveUp = 0
	o.tracker = t
	o.ctx = ctx
	o.owner = owner
	o.resources = r
	o.done = nil
	o.complete.Store(false)

	if r.Runs != nil {
		r.Runs.Add(1)
	}
}

// NeedDriver records that the scheduler has work, and that no goroutine is driving it. It does not start a
// driver itself. It sets the timer of [Set] and, if some goroutine is waiting, starts standBy.
func (t *Tracker) NeedDriver() {
	if t.unattended.Load() || t.stopped {
		return
	}

	t.unattended.Store(true)
	t.set.unattended.Add(1)
	t.set.setTimer()

	if t.set.waiters.Load() > 0 && !t.standingBy {
		t.standingBy = true
		t.scheduler.TakeCallerProgress() // discards earlier progress, so that standBy sees only later calls
		go t.standByFunc()
	}
}

// OthersNeedDriver reports whether another scheduler of the Set may be unattended.
func (t *Tracker) OthersNeedDriver() bool {
	others := t.set.unattended.Load()
	if t.unattended.Load() {
		others--
	}
	return others > 0
}

// HaveDriver records that a goroutine drives the scheduler, or that it has no work left.
func (t *Tracker) HaveDriver() {
	if t.unattended.Load() {
		t.unattended.Store(false)
		t.set.unattended.Add(-1)
	}
}

// HandOff starts a background driver now if the scheduler is unattended. The caller need not hold the lock.
func (t *Tracker) HandOff() {
	if t.unattended.Load() {
		go t.driveFunc()
	}
}

// poll calls [Scheduler.Poll] unless the lock is taken. The caller does not hold the lock.
func (t *Tracker) poll(includeRare bool) (needsDriver bool) {
	if !t.TryLock() {
		return false
	}
	defer t.Unlock()
	return t.unattended.Load() && t.scheduler.Poll(includeRare)
}

// drive makes this goroutine the background driver, unless a caller has come first. The caller does not hold the lock.
func (t *Tracker) drive() {
	t.Lock()
	defer t.Unlock()
	t.driveIfUnattended()
}

func (t *Tracker) driveIfUnattended() {
	if t.unattended.Load() {
		t.HaveDriver()
		t.scheduler.DriveInBackground()
	}
}

// afterDelay is called when the timer has fired. It is like drive, but sets the timer again instead if the
// application's calls are still advancing the scheduler.
func (t *Tracker) afterDelay() {
	t.Lock()
	defer t.Unlock()

	switch {
	case t.standingBy: // standBy decides
	case t.unattended.Load() && t.scheduler.TakeCallerProgress():
		t.set.setTimer()
	default:
		t.driveIfUnattended()
	}
}

// standBy runs on its own goroutine after the scheduler has become unattended while some goroutine was waiting.
// It hands the scheduler off once the application's calls no longer advance it, or nobody waits any more.
//
// An immediate handoff would be simpler. But goroutine S may wait for a stop message throughout a job, while
// goroutine A makes one short call after another. The scheduler is unattended between any two of A's calls, so
// each of them would pay for waking a driver and for taking the scheduler back from it.
func (t *Tracker) standBy() {
	for {
		// Do not queue for the lock. A caller that holds it would then have to wake this goroutine when it unlocks,
		// which is the cost that standBy is meant to avoid.
		if t.TryLock() {
			if !t.scheduler.TakeCallerProgress() || t.set.waiters.Load() == 0 {
				break
			}
			t.Unlock()
		}
		spinwait.Nap()
	}
	defer t.Unlock()

	t.standingBy = false
	t.driveIfUnattended()
}

// Stop ends the handoffs, and releases the watched context.
func (t *Tracker) Stop() {
	t.stopped = true
	t.HaveDriver()
	t.set.remove(t)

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

// WatchContext arranges for Owner.Expire to be called if the context with which o began ends before o does. done
// is the Done channel of that context.
func (t *Tracker) WatchContext(o *Operation, done <-chan struct{}) {
	if done == nil || o.Complete() {
		return
	}

	w := t.watcherFor(o.ctx, done)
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
