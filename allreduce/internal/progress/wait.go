package progress

import (
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// busyPolls is the number of polls before a caller that has its own CPU begins to yield. They take a few times
	// as long as a message in shared memory.
	busyPolls = 32
	// maxSpin is how long a caller polls other schedulers before it hands them off, which takes a tenth of that
	// time. maxYields has the same purpose in virtual time, which stands still while a goroutine runs.
	maxSpin   = 250 * time.Microsecond
	maxYields = 512
	// rareDelay is how long a caller waits before it also polls for rare messages. The next message on their
	// connection is usually meant for a receive that the program is about to call. A poll would have to store
	// that message, and it would be copied twice.
	rareDelay = 50 * time.Microsecond
	// maxIdleYields is high, because the alternative to spinning takes a second goroutine.
	maxIdleYields = 8
)

// NewSpinner returns a Spinner for a caller on host that polls several transports.
func NewSpinner(host transport.Host) spinwait.Spinner {
	return spinwait.Spinner{
		MaxSpin:        maxSpin,
		Oversubscribed: host.Oversubscribed(),
		YieldSuffices:  host.YieldSuffices,
		MaxIdleYields:  maxIdleYields,
	}
}

// PollBriefly is like [Wait.Spin] for a caller that waits for only some microseconds, and so never yields or polls for rare
// messages. The caller must hold no scheduler's lock.
func (s *Set) PollBriefly() { s.pollUnattended(false) }

// A Wait is the state of one call that may have to wait. It is not safe for concurrent use. The call uses it like
// this:
//
//	defer w.End()
//	for !pollOwnScheduler() {
//		if !w.Spin() {
//			w.Begin()
//			block()
//		}
//	}
type Wait struct {
	set     *Set
	spinner *spinwait.Spinner // in use only while polls > 0

	polls     int  // calls of Spin since the spinning began
	mayYield  bool // the spinner has not said to stop
	isBlocked bool // between Begin and End
}

// NewWait returns a Wait that uses spinner, a result of [NewSpinner]. It can be used again after End.
func (s *Set) NewWait(spinner *spinwait.Spinner) Wait { return Wait{set: s, spinner: spinner} }

// ShouldSpin reports whether Spin would poll anything. It lets a caller keep its lock otherwise.
func (w *Wait) ShouldSpin() bool {
	isExhausted := w.polls > 0 && (!w.mayYield || w.polls > busyPolls+maxYields)
	return w.set.AnyUnattended() && !w.isBlocked && !isExhausted
}

// Spin follows a poll of the caller's own scheduler that has found nothing. It polls the unattended schedulers,
// and may yield the CPU. It reports whether the caller should poll again instead of blocking. The caller must hold
// no scheduler's lock.
//
// Events of the other schedulers do not prolong the spinning, so the caller need not check its context meanwhile.
func (w *Wait) Spin() (again bool) {
	if !w.ShouldSpin() {
		return false
	}
	if w.polls == 0 {
		w.mayYield = w.spinner.Begin()
	}
	w.polls++

	w.set.pollUnattended(w.spinner.Elapsed() >= rareDelay)
	if w.mayYield && (w.polls > busyPolls || w.spinner.Oversubscribed) {
		w.spinner.ExcludeWork()
		w.mayYield = w.spinner.Yield()
	}
	return true
}

// Restart lets the caller spin for the full time again, because its own operation has advanced.
func (w *Wait) Restart() {
	if w.polls > 0 {
		w.spinner.End()
		w.polls = 0
	}
}

// Begin is called each time that the caller is about to block. The first call is [Set.BeginWait], and the others
// do nothing.
func (w *Wait) Begin() (handedOff bool) {
	if w.isBlocked {
		return false
	}

	w.Restart()
	w.isBlocked = true
	return w.set.BeginWait()
}

// End is called when the call returns.
func (w *Wait) End() {
	w.Restart()
	if w.isBlocked {
		w.isBlocked = false
		w.set.EndWait()
	}
}
