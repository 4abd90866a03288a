package record

import (
	"time"

	"github.com/ringo-ccl/ringo/observe"
)

// This file measures how much of its communication a program could hide behind computing. How much it really
// hides depends on the speed of the network. A prediction for another network needs a figure that depends
// only on the program: for how long it computes between starting an operation and waiting for it.
//
// That time is measured with Ledger.computing, a clock that advances only while the process computes. In this
// example, a program starts the AllReduce calls for three buckets of gradients, and then waits for all of
// them:
//
//	bucket 1   Start------------------------Wait
//	bucket 2               Start------------Wait
//	bucket 3                           StartWait     not overlapped
//	           |<---------- window -------->|
//
// Buckets 1 and 2 are overlapped, because the program computed before it waited for them. The window is the
// computing time during which at least one operation had been started and not yet waited for.

const (
	// MinOverlapped is the size in bytes from which the overlap of an operation is measured. For a smaller one,
	// the measurement would add noticeably to its time.
	MinOverlapped = 64 << 10
	// An operation is ignored if it is this many times smaller than the largest one, because its window says
	// nothing about that of the large operations.
	negligibleSize = 64
	// The slack of an operation is the computing time between its start and the wait for it. An operation does
	// not count as overlapped if its slack is this many times shorter than the longest recent slack.
	negligibleSlack = 32
)

// A Started is an operation for which the program has not waited yet.
type Started struct {
	bytes     int
	computing time.Duration // the value of Ledger.computing at the start
}

// overlap is the state of the measurement in one group.
type overlap struct {
	largest  int           // the size of the largest operation so far
	longest  time.Duration // the longest recent slack; it decays with each operation
	from, to time.Duration // the latest window, on the clock of Ledger.computing
}

// BeginOverlap records that the program starts an operation of at least MinOverlapped bytes.
func (l *Log) BeginOverlap(bytes int, now observe.Time) Started {
	l.ledger.mu.Lock()
	defer l.ledger.mu.Unlock()

	l.ledger.accrue(now)
	l.traffic.overlap.largest = max(l.traffic.overlap.largest, bytes)
	return Started{bytes: bytes, computing: l.ledger.computing()}
}

// EndOverlap records that the program begins to wait for s.
func (l *Log) EndOverlap(s Started, now observe.Time) {
	l.ledger.mu.Lock()
	defer l.ledger.mu.Unlock()

	t := l.traffic
	o := &t.overlap
	if s.bytes < o.largest/negligibleSize {
		return
	}

	l.ledger.accrue(now)
	computing := max(l.ledger.computing(), s.computing, o.to)
	if s.computing > o.to {
		o.from = s.computing
		o.to = s.computing
	}

	// Extend the window to cover s, and add only the new parts to the total. The window grows at its end. It
	// also grows at its beginning if s was started before an operation for which the program has already waited.
	t.Window += computing - o.to + max(o.from-s.computing, 0)
	o.from = min(o.from, s.computing)
	o.to = computing

	slack := computing - s.computing
	o.longest = max(slack, o.longest-o.longest/negligibleSlack)
	if slack >= max(MinStall, o.longest/negligibleSlack) {
		t.Overlapped += int64(s.bytes)
	}
}
