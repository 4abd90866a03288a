package record

import (
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/observe"
)

// A blocked goroutine does not always hold up its process. Suppose that a listener goroutine waits all day in
// Recv for a control message, while the main goroutine trains. If the Recv counted as waiting, the process
// would seem never to compute. The ledger cannot know which goroutine matters, so it uses this rule:
//
//	Once the process has computed for minComputing while a wait is blocked, that wait is overtaken.
//	An overtaken wait no longer counts as blocked.
//
// The ledger cannot see computing directly. When the application makes a call, the ledger takes the time
// since any call last began or ended as computing. Here, the second AllReduce shows that main has computed,
// and overtakes the Recv if the gap is long enough:
//
//	listener   Recv=========================================
//	main       AllReduce=====|<- computes ->|AllReduce======

const (
	// minComputing is longer than the gaps between calls that several goroutines make at about the same time, so
	// that such calls do not overtake each other.
	minComputing = 5 * time.Millisecond
	// A blocked collective usually does hold up the process, so it is overtaken only after this many other
	// calls. A single call could come from a goroutine that has merely slept, and now reports metrics.
	callsBesideCollective = 3
)

// CountsCalls reports whether any wait is blocked. Only then does CountCall have an effect.
func (l *Ledger) CountsCalls() bool { return l.anyBlocked.Load() }

// CountCall records that the application makes a call, which may overtake the blocked waits. Do not call it
// for a send. A goroutine may send heartbeats while the goroutine that matters is blocked, so a send is no
// evidence of computing.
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

// Overtaken reports whether the process has gone on computing while w was blocked, so that the callers of w
// seem not to hold it up. w must have callers.
func (w *Wait) Overtaken() bool {
	l := w.log.ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	return !w.isBlocked
}
