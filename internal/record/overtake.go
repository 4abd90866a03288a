package record

import (
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/observe"
)

// A blocked goroutine need not hold up its process. It may listen for control messages while another one computes.
// Go does not say which goroutine matters, so one rule decides:
//
//	A wait is overtaken, and does not count, once the process has computed for minComputing beside it.
//
// The evidence of computing is the time before a call in which no other call has begun or ended:
//
//	listener   Recv=========================================
//	main       AllReduce=====|<- computes ->|AllReduce======

const (
	// minComputing exceeds the time between the calls that several goroutines make together.
	minComputing = 5 * time.Millisecond
	// A collective is usually what matters, so its evidence must come from this many calls. A single one may be
	// from a goroutine that has slept, and now reports metrics.
	callsBesideCollective = 3
)

// CountsCalls reports whether any wait is blocked. Only then does CountCall have an effect.
func (l *Ledger) CountsCalls() bool { return l.anyBlocked.Load() }

// CountCall records that the application makes a call, which may overtake the blocked waits. Sends are no evidence,
// because a heartbeat sends while the goroutine that matters is waiting.
func (l *Ledger) CountCall(now observe.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()

	computed := l.addEvent(now)
	for _, w := range slices.Backward(l.blocked) { // so that removing w does not move the remaining ones
		w.computedBeside += computed
		w.callsBeside++
		if w.computedBeside >= minComputing && (w.isMessage || w.callsBeside >= callsBesideCollective) {
			w.unsettled = 0
			l.unblock(w)
		}
	}
}

// Overtaken reports whether the callers of w, which has some, seem not to hold up their process.
func (w *Wait) Overtaken() bool {
	l := w.log.ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	return !w.isBlocked
}
