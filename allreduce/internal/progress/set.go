package progress

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
)

// HandoffDelay is how long a started operation is left without a driver if no goroutine waits for anything. The
// program usually calls Wait sooner and then runs the operation itself, which for a small operation is faster
// than waking another goroutine. In an idle process, Go's runtime rounds the delay up to 1 ms.
const HandoffDelay = 200 * time.Microsecond

// Set makes sure that started operations advance even if no goroutine waits for them. All groups that
// derive from one Join share one Set. It is safe for concurrent use.
//
// Each group has two schedulers, which hold its running operations: one for collectives and one for messages. A
// scheduler advances only while a goroutine, its driver, runs it. A goroutine that waits for an operation
// drives the scheduler of that operation, and no other. A scheduler that has work but no driver is unattended,
// and says so with [Tracker.NeedDriver].
//
// A waiting goroutine cannot drive the other schedulers too. It would run operations that have other contexts,
// and might be unable to return when its own context ends. It also cannot sleep on several transports at once.
//
// In a handoff, Set starts a goroutine that gets an unattended scheduler a driver. That goroutine normally
// drives the scheduler itself, in the background. (The scheduler for messages instead wakes a caller that
// sleeps in it, if there is one.) These events cause a handoff:
//
//  1. A goroutine begins to wait, in any of the groups ([Set.BeginWait]). All unattended schedulers are
//     handed off at once. A call of Work.Done counts as a wait until the work completes.
//  2. TryProbe finds no message ([Set.Poll]). All unattended schedulers are handed off at once, except
//     the one that TryProbe has just polled.
//  3. A scheduler becomes unattended while some goroutine is already waiting. A helper goroutine
//     (Tracker.standBy) then looks at the scheduler at once, and every 100 µs from then on. If the
//     application's calls have advanced the scheduler since the previous look, the helper leaves it to them.
//     Otherwise it hands the scheduler off. It also does so once nobody waits any more.
//  4. A scheduler becomes unattended while nobody waits. A timer hands it off within [HandoffDelay]. If the
//     application's calls have advanced the scheduler since the previous look, the timer is set again instead.
//  5. A scheduler asks for an immediate handoff ([Tracker.HandOff]). The one for messages does so when a
//     connection opens or a peer signals, because no call of the application is about to follow.
//
// A handoff does nothing if a caller has become the driver in the meantime.
//
// In events 3 and 4, occasional calls of the application can take the place of a driver. Such calls are enough to
// notice a message, but not to move the data of a long one. They therefore postpone the handoff of the scheduler
// for messages only if all its pending operations are waiting for a message to arrive.
//
// The scheduler for collectives also starts its background driver without Set in some cases, such as for a
// very large collective.
//
// For example, goroutine A starts a small AllReduce. The scheduler for collectives is now unattended, and the
// timer is set. What happens next depends on A:
//
//   - A calls Wait 10 µs later. It drives the AllReduce itself, and the timer finds nothing to do.
//   - A computes for a second. The timer fires, and the AllReduce runs in the background (event 4).
//   - A blocks in Recv, and so drives only the messages. The peer may not send until the AllReduce is complete,
//     so A's wait hands off the AllReduce at once (event 1).
//
// Now suppose that goroutine S has been blocked in Recv all day, waiting for a stop message, when A starts the
// AllReduce. S's wait is not new, so event 3 applies. If A calls Start and Wait in a tight loop, the helper
// leaves the collectives to A for as long as one completes between any two looks. Once A starts a collective
// and turns to other work, the helper hands it off within about 200 µs.
//
// Set never touches a transport, and takes the lock of a Tracker only on a goroutine of its own.
type Set struct {
	// A scheduler can become unattended just as a goroutine begins to wait. NeedDriver increments unattended and
	// then loads waiters, and BeginWait does the opposite, so at least one of the two calls notices the other.
	unattended atomic.Int32 // Trackers that have work and no driver
	waiters    atomic.Int32 // calls of BeginWait that have not been ended
	background atomic.Int32 // drivers between BeginBackground and EndBackground

	delay    time.Duration
	timerSet atomic.Bool
	timer    *time.Timer

	mu       sync.Mutex // guards trackers; whoever also needs a Tracker's lock takes that one first
	trackers []*Tracker
}

// NewSet returns a Set without Trackers, whose timer has the given delay. That is HandoffDelay except in tests.
func NewSet(delay time.Duration) *Set {
	p := &Set{delay: delay}
	p.timer = time.AfterFunc(time.Hour, p.handOffAfterDelay)
	p.timer.Stop()
	return p
}

// BeginWait records that a goroutine of the application waits until EndWait, and hands off all unattended
// schedulers. A background driver must not call it.
//
// It reports whether there was a scheduler to hand off. If so, a caller that is about to spin should first call
// [runtime.Gosched]. The new driver then runs at once on the caller's thread, whereas waking another thread for
// it takes 50 µs or more.
func (p *Set) BeginWait() (handedOff bool) {
	p.waiters.Add(1)
	return p.handOff()
}

// EndWait undoes BeginWait.
func (p *Set) EndWait() { p.waiters.Add(-1) }

// handOff starts a driver for each unattended Tracker, and reports whether there was one.
func (p *Set) handOff() bool {
	if p.unattended.Load() == 0 {
		return false
	}

	p.forEachUnattended((*Tracker).HandOff)
	return true
}

// Poll hands off all unattended schedulers like BeginWait, but does not begin a wait. It is for a call such as
// TryProbe, which a program may repeat in a loop that never blocks. With GOMAXPROCS=1, such a loop would keep
// the background drivers from running, so Poll also yields to them. The caller must hold no lock.
func (p *Set) Poll() {
	switch {
	case p.handOff():
		runtime.Gosched()
	case p.background.Load() > 0:
		spinwait.YieldIfOnlyP()
	}
}

// BeginBackground records that a goroutine drives a scheduler in the background until EndBackground.
func (p *Set) BeginBackground() { p.background.Add(1) }

// EndBackground undoes BeginBackground.
func (p *Set) EndBackground() { p.background.Add(-1) }

// setTimer ensures that handOffAfterDelay follows within p.delay.
func (p *Set) setTimer() {
	if !p.timerSet.Load() && p.timerSet.CompareAndSwap(false, true) {
		p.timer.Reset(p.delay)
	}
}

func (p *Set) handOffAfterDelay() {
	p.timerSet.Store(false) // before the scan: a NeedDriver that still sees true counts on the scan to find its Tracker
	p.forEachUnattended(func(t *Tracker) { go t.afterDelayFunc() })
}

func (p *Set) forEachUnattended(f func(*Tracker)) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, t := range p.trackers {
		if t.unattended.Load() {
			f(t)
		}
	}
}

func (p *Set) add(t *Tracker) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.trackers = append(p.trackers, t)
}

func (p *Set) remove(t *Tracker) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.trackers = slices.DeleteFunc(p.trackers, func(other *Tracker) bool { return other == t })
	if len(p.trackers) == 0 && p.timer.Stop() {
		p.timerSet.Store(false)
	}
}

// A Wait puts off BeginWait until a call turns out to block, which many calls never do. The call invokes Begin
// each time that it is about to block, and End when it returns. Only the first Begin has an effect. The zero
// value has not begun.
type Wait struct{ progress *Set }

// Begin calls BeginWait of p and returns its result, unless w has begun already.
func (w *Wait) Begin(p *Set) (handedOff bool) {
	if w.Begun() {
		return false
	}

	w.progress = p
	return p.BeginWait()
}

// Begun reports whether w is between Begin and End.
func (w *Wait) Begun() bool { return w.progress != nil }

// End ends w if it has begun.
func (w *Wait) End() {
	if w.Begun() {
		w.progress.EndWait()
		w.progress = nil
	}
}
