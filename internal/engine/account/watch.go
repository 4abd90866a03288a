package account

import "github.com/ringo-ccl/ringo/observe"

// A Watch stands for the goroutines that may be receiving from the channel of one operation. The ledger cannot see
// them block, so a Watch counts like a caller from the first request for the channel until the completion. It does
// so only while the program collects its results as a blocked receiver would:
//
//	blocked      Done=============Wait
//	computing    Done-----------------------Wait
//	                             ^ completion
//
// The zero value has not begun. A Watch is not safe for concurrent use.
type Watch struct {
	call   *Call // nil until the first request
	blocks bool  // it is one of the callers of call
}

// Begun reports whether the channel has been requested.
func (w *Watch) Begun() bool { return w.call != nil }

// Request records a request for the channel of an incomplete operation, whose callers block in c.
func (w *Watch) Request(c *Call, now observe.Time) {
	l := c.group.Ledger
	l.mu.Lock()
	defer l.mu.Unlock()

	if w.Begun() {
		// The program polls the channel between other work, unless another operation has just woken its select.
		if isPoll := now.Sub(max(l.lastEvent, l.watchEnded)) >= minGap; isPoll {
			w.unblock(now)
		}
		return
	}

	w.call = c
	if l.watchScore < backgroundScore {
		w.blocks = true
		c.watches++
		c.enter(now)
	}
}

// End records that the operation of w, which has begun, has completed.
func (w *Watch) End(now observe.Time) {
	l := w.call.group.Ledger
	l.mu.Lock()
	defer l.mu.Unlock()

	w.unblock(now)
	l.watchEnded = max(l.watchEnded, now)
}

// unblock removes w from the callers, if it is one. The caller holds the Ledger's lock.
func (w *Watch) unblock(now observe.Time) {
	if w.blocks {
		w.blocks = false
		w.call.watches--
		w.call.leave(now)
	}
}

// CollectWatched records that the application asks for the result of a watched operation.
func (l *Ledger) CollectWatched(now observe.Time, complete bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	// A program may receive from several channels before it collects any result, so the latest completion counts.
	wasBlocked := complete && now.Sub(l.watchEnded) < minGap
	if wasBlocked {
		l.watchScore = max(l.watchScore-1, 0)
	} else {
		l.watchScore = min(l.watchScore+1, maxScore)
	}
}
