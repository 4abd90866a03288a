package lifecycle

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
)

// HandoffDelay is how long started operations are left to their callers if no goroutine waits. Callers usually wait
// sooner, and waking another goroutine takes longer than a small operation. An idle runtime rounds it up to 1 ms.
const HandoffDelay = 200 * time.Microsecond

// Progress finds a driver for the started operations that nobody is waiting for. All groups that derive from one Join
// share it. It is safe for concurrent use.
//
// A goroutine that waits drives only the scheduler of its own operation, but its peer may need an operation of any
// other scheduler first. Progress therefore hands each unattended scheduler to a background goroutine:
//
//	                NeedDriver                    some goroutine is between BeginWait and EndWait,
//	attended -------------------> unattended      or else HandoffDelay has passed
//	    ^    <-------------------      |
//	    |           HaveDriver         | handoff
//	    +------------------------------+
//
// A new wait hands off at once. Work that is left during an existing wait is handed off only when the calls on its
// scheduler have stopped, which takes up to 200 µs to notice; see Tracker.standBy. The handoff after HandoffDelay
// is also postponed while those calls continue.
//
// The two conditions of a handoff can arise in either order. NeedDriver and BeginWait each change their own counter
// and then load the other, so at least one of them sees both.
//
// Progress never touches a transport, and takes the lock of a Tracker only on a goroutine of its own.
type Progress struct {
	unattended atomic.Int32 // Trackers
	waiters    atomic.Int32 // goroutines
	background atomic.Int32 // goroutines that drive a scheduler

	delay    time.Duration
	timerSet atomic.Bool
	timer    *time.Timer

	mu       sync.Mutex // is locked after that of a Tracker
	trackers []*Tracker
}

// NewProgress returns a Progress without Trackers, whose timer has the given delay. That is HandoffDelay except in tests.
func NewProgress(delay time.Duration) *Progress {
	p := &Progress{delay: delay}
	p.timer = time.AfterFunc(time.Hour, p.handOffAfterDelay)
	p.timer.Stop()
	return p
}

// BeginWait records that a goroutine of the application waits until EndWait. A background driver must not call it.
//
// It reports whether it has handed off any work. A caller that is about to spin should then call [runtime.Gosched] first.
// That runs the new driver on its thread at once, whereas waking another thread takes 50 µs or more.
func (p *Progress) BeginWait() (handedOff bool) {
	p.waiters.Add(1)
	return p.handOff()
}

// EndWait undoes BeginWait.
func (p *Progress) EndWait() { p.waiters.Add(-1) }

// handOff starts a driver for each unattended Tracker, and reports whether there was one.
func (p *Progress) handOff() bool {
	if p.unattended.Load() == 0 {
		return false
	}

	p.forEachUnattended((*Tracker).HandOff)
	return true
}

// Poll hands off like BeginWait, for a call that may be repeated without ever blocking. It also yields, because such a
// loop would keep the background drivers from running if the process has a single P. The caller must hold no lock.
func (p *Progress) Poll() {
	switch {
	case p.handOff():
		runtime.Gosched()
	case p.background.Load() > 0:
		spinwait.YieldIfOnlyP()
	}
}

// BeginBackground records that a goroutine drives a scheduler in the background until EndBackground.
func (p *Progress) BeginBackground() { p.background.Add(1) }

// EndBackground undoes BeginBackground.
func (p *Progress) EndBackground() { p.background.Add(-1) }

// setTimer ensures that handOffAfterDelay follows within p.delay.
func (p *Progress) setTimer() {
	if !p.timerSet.Load() && p.timerSet.CompareAndSwap(false, true) {
		p.timer.Reset(p.delay)
	}
}

func (p *Progress) handOffAfterDelay() {
	p.timerSet.Store(false) // first, because a Tracker that still sees it set relies on this call
	p.forEachUnattended(func(t *Tracker) { go t.afterDelayFunc() })
}

func (p *Progress) forEachUnattended(f func(*Tracker)) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, t := range p.trackers {
		if t.unattended.Load() {
			f(t)
		}
	}
}

func (p *Progress) add(t *Tracker) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.trackers = append(p.trackers, t)
}

func (p *Progress) remove(t *Tracker) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.trackers = slices.DeleteFunc(p.trackers, func(other *Tracker) bool { return other == t })
	if len(p.trackers) == 0 && p.timer.Stop() {
		p.timerSet.Store(false)
	}
}

// A Wait is a call of BeginWait that is made only if its goroutine turns out to block. The zero value has not begun.
type Wait struct{ progress *Progress }

// Begin calls BeginWait of p and returns its result, unless w has begun already.
func (w *Wait) Begin(p *Progress) (handedOff bool) {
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
