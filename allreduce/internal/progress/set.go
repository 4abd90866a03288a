package progress

import (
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

// A Set holds the schedulers of all groups that derive from one Join, and applies the rules in the package
// comment to those that are unattended. It is safe for concurrent use.
type Set struct {
	// A scheduler can become unattended just as a goroutine begins to wait. NeedDriver increments unattended and
	// then loads waiters, and BeginWait does the opposite, so at least one of the two calls notices the other.
	unattended atomic.Int32 // Trackers that have work and no driver
	waiters    atomic.Int32 // calls of BeginWait that have not been ended
	background atomic.Int32 // drivers between BeginBackground and EndBackground

	delay    time.Duration
	timerSet atomic.Bool
	timer    *time.Timer

	mu       sync.Mutex                 // serializes the writers of trackers; whoever also needs a Tracker's lock takes that one first
	trackers atomic.Pointer[[]*Tracker] // the slice is never modified
}

// NewSet returns a Set without Trackers, whose timer has the given delay. That is HandoffDelay except in tests.
func NewSet(delay time.Duration) *Set {
	s := &Set{delay: delay}
	s.trackers.Store(new([]*Tracker))
	s.timer = time.AfterFunc(time.Hour, s.handOffAfterDelay)
	s.timer.Stop()
	return s
}

// BeginWait records that a goroutine of the application is blocked until EndWait, and hands off all unattended
// schedulers. A background driver must not call it.
//
// It reports whether there was a scheduler to hand off. If so, a caller that is about to spin should first call
// [spinwait.Gosched]. The new driver then runs at once on the caller's thread, whereas waking another thread for
// it takes 50 µs or more.
func (s *Set) BeginWait() (handedOff bool) {
	s.waiters.Add(1)
	return s.handOff()
}

// EndWait undoes BeginWait.
func (s *Set) EndWait() { s.waiters.Add(-1) }

// handOff starts a driver for each unattended Tracker, and reports whether there was one.
func (s *Set) handOff() bool {
	if s.unattended.Load() == 0 {
		return false
	}

	s.forEachUnattended((*Tracker).HandOff)
	return true
}

// AnyUnattended reports whether some scheduler may be unattended.
func (s *Set) AnyUnattended() bool { return s.unattended.Load() > 0 }

// Poll polls the unattended schedulers once. It is for a call such as TryProbe, which a program may repeat in a
// loop that never blocks. With GOMAXPROCS=1, such a loop would keep the background drivers from running, so Poll
// also yields to them. The caller must hold no scheduler's lock.
func (s *Set) Poll() {
	if s.AnyUnattended() {
		s.pollUnattended(true)
	}
	if s.background.Load() > 0 {
		spinwait.YieldIfOnlyP()
	}
}

// pollUnattended polls each unattended scheduler whose lock is free, and hands off those that need a driver.
// includeRare is as for [Scheduler.Poll].
func (s *Set) pollUnattended(includeRare bool) {
	for _, t := range *s.trackers.Load() {
		if t.unattended.Load() && t.poll(includeRare) {
			t.HandOff()
			spinwait.Gosched() // see BeginWait
		}
	}
}

// BeginBackground records that a goroutine drives a scheduler in the background until EndBackground.
func (s *Set) BeginBackground() { s.background.Add(1) }

// EndBackground undoes BeginBackground.
func (s *Set) EndBackground() { s.background.Add(-1) }

// setTimer ensures that handOffAfterDelay follows within s.delay.
func (s *Set) setTimer() {
	if !s.timerSet.Load() && s.timerSet.CompareAndSwap(false, true) {
		s.timer.Reset(s.delay)
	}
}

func (s *Set) handOffAfterDelay() {
	s.timerSet.Store(false) // before the scan: a NeedDriver that still sees true counts on the scan to find its Tracker
	s.forEachUnattended(func(t *Tracker) { go t.afterDelayFunc() })
}

func (s *Set) forEachUnattended(f func(*Tracker)) {
	for _, t := range *s.trackers.Load() {
		if t.unattended.Load() {
			f(t)
		}
	}
}

func (s *Set) add(t *Tracker) {
	s.mu.Lock()
	defer s.mu.Unlock()

	extended := append(slices.Clone(*s.trackers.Load()), t)
	s.trackers.Store(&extended)
}

func (s *Set) remove(t *Tracker) {
	s.mu.Lock()
	defer s.mu.Unlock()

	rest := slices.DeleteFunc(slices.Clone(*s.trackers.Load()), func(other *Tracker) bool { return other == t })
	s.trackers.Store(&rest)
	if len(rest) == 0 && s.timer.Stop() {
		s.timerSet.Store(false)
	}
}
