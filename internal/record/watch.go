package record

import "github.com/ringo-ccl/ringo/observe"

// A Watch accounts for a program that waits for a started operation by receiving from the channel of
// Work.Done. The ledger sees the program request the channel, but cannot see whether it then blocks on the
// channel or computes.
//
// The ledger therefore guesses from the program's previous behavior. A program that blocks on the channel
// calls Work.Wait right after the operation completes. A program that computes calls it at some other time:
//
//	blocked      Done=============Wait
//	computing    Done-----------------------Wait
//	                             ^ completion
//
// If the program behaved like the first line last time, or if this is the first time, a Watch counts as a
// blocked caller from the first request for the channel until the operation completes. Otherwise that time
// counts as computing.
//
// The zero value has not begun. A Watch is not safe for concurrent use.
type Watch struct {
	wait   *Wait // nil until the first request
	blocks bool  // it is one of the callers of wait
}

// Begun reports whether the channel has been requested.
func (w *Watch) Begun() bool { return w.wait != nil }

// Request records a request for the channel of an incomplete operation, whose callers block in wait.
func (w *Watch) Request(wait *Wait, now observe.Time) {
	l := wait.log.ledger
	l.mu.Lock()
	defer l.mu.Unlock()

	if w.Begun() {
		// The program requests the channel again. If another operation has just ended, a loop around a select may
		// simply have been woken, and is still blocked. After a longer pause, the program must be polling the
		// channel between other work, so stop counting it as blocked.
		if isPoll := now.Sub(max(l.lastEvent, l.watchEnded)) >= minComputing; isPoll {
			w.unblock(now)
		}
		return
	}

	w.wait = wait
	wait.attend(now)
	wait.watches++
	if !l.computesBesideWatches {
		w.blocks = true
		wait.enter(now)
	}
}

// End records that the operation of w, which has begun, has completed.
func (w *Watch) End(now observe.Time) {
	l := w.wait.log.ledger
	l.mu.Lock()
	defer l.mu.Unlock()

	w.unblock(now)
	w.wait.watches--
	l.watchEnded = max(l.watchEnded, now)
}

// unblock removes w from the callers, if it is one. The caller holds the Ledger's lock.
func (w *Watch) unblock(now observe.Time) {
	if w.blocks {
		w.blocks = false
		w.wait.leave(now)
	}
}

// CollectWatched records that the application calls Work.Wait for an operation whose channel it has
// requested. complete says whether the operation has completed. From this, the ledger decides whether later
// watches count as blocked; see [Watch].
func (l *Ledger) CollectWatched(now observe.Time, complete bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	// Measure from the latest completion of any watched operation. A program may block on several channels in
	// turn, and call Wait only after all of them are ready.
	l.computesBesideWatches = !complete || now.Sub(l.watchEnded) >= minComputing
}
