package account

import "github.com/ringo-ccl/ringo/observe"

// A goroutine that receives from the channel of an operation is blocked without the ledger's knowledge. An operation
// is therefore watched from the request for its channel until it completes, and that counts like a blocked caller.
// It does so only while the program collects the results as a blocked receiver would:
//
//	blocked      Done=============Wait
//	computing    Done-----------------------Wait
//	                             ^ completion

// BeginWatch reports whether a watch that begins now stands for a blocked caller. If so, the scheduler of the
// operation calls Enter, and Leave at the completion.
func (l *Ledger) BeginWatch() (blocks bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.watchScore < backgroundScore
}

// IsPoll reports whether a repeated request for a channel shows that the program looks at it between other work. The
// watch then no longer stands for a blocked caller. A select that another operation has just woken is no poll.
func (l *Ledger) IsPoll(now observe.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return now.Sub(l.lastEvent) >= minGap
}

// EndWatch records that a watched operation has completed.
func (l *Ledger) EndWatch(now observe.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.watchEnded = max(l.watchEnded, now)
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
