package record

import (
	"time"

	"github.com/ringo-ccl/ringo/observe"
)

// How much of an operation is hidden depends on the network. How much could be hidden depends only on the program,
// and is what a prediction for another network needs. It is measured on a clock that runs while the process computes:
//
//	bucket 1   Start------------------------Wait
//	bucket 2               Start------------Wait
//	bucket 3                           StartWait     not overlapped
//	           |<---------- window -------->|

const (
	// MinOverlapped is the size in bytes from which the measurement is a negligible part of an operation.
	MinOverlapped = 64 << 10
	// An operation that is this many times smaller than the largest says nothing about the window of the others.
	negligibleSize = 64
	// An operation is not overlapped if the program computes this many times as long beside others.
	negligibleSlack = 32
)

// A Started is an operation for which the program has not waited yet.
type Started struct {
	bytes     int
	computing time.Duration // at the start
}

// overlap is the state of the measurement in one group.
type overlap struct {
	largest  int           // size
	longest  time.Duration // computing beside a recent operation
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

	// The window grows at its end and, if the program waits in another order than it starts, at its beginning.
	t.Window += computing - o.to + max(o.from-s.computing, 0)
	o.from = min(o.from, s.computing)
	o.to = computing

	slack := computing - s.computing
	o.longest = max(slack, o.longest-o.longest/negligibleSlack)
	if slack >= max(minStall, o.longest/negligibleSlack) {
		t.Overlapped += int64(s.bytes)
	}
}
