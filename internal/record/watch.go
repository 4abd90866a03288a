package record

import "github.com/ringo-ccl/ringo/observe"

// A Watch stands for the goroutines that may be receiving from the channel of one operation. The ledger cannot see
// them block, so a Watch counts like a caller from the first request for the channel until the completion. It does
// so only if the program has collected its previous result as a blocked receiver would:
//
//	blocked      Done=============Wait
//	computing    Done-----------------------Wait
//	                             ^ completion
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
		// The program polls the channel between other work, unless another operation has just woken its select.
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

// CollectWatched records that the application asks for the result of a watched operation.
func (l *Ledger) CollectWatched(now observe.Time, complete bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	// A program may receive from several channels before it collects any result, so the latest completion counts.
	l.computesBesideWatches = !complete || now.Sub(l.watchEnded) >= minComputing
}
