package balance

import (
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/fifo"
)

const (
	// unknownRate is the guess for a socket if none has been measured. It is 50 Mbit/s.
	unknownRate = 50e6 / 8
	// minRate keeps times finite.
	minRate = 1e3
	// guessWeight is the busy time for which a guess counts.
	guessWeight = 2 * time.Millisecond
	// minMemory is the busy time over which a rate is averaged, unless round trips are long.
	minMemory = 50 * time.Millisecond
)

// A socketRate estimates the rate of one socket.
//
// The socket is busy while it has data that is overdue, that is, unacknowledged a round trip after it was queued.
// Its rate is the bytes that it delivers per busy time. That does not depend on how much is queued, or in what
// bursts, and it includes every cause of delay: a limit in the network, the congestion window, or a busy CPU.
type socketRate struct {
	slot int

	// These count bytes since the socket was added.
	queued    int64
	delivered int64
	old       int64 // the value of queued at Balancer.restartEpoch

	marks   fifo.Queue[mark] // the pieces that are on their way
	delay   time.Duration    // from queuing to acknowledgment, of the latest piece that had the socket to itself
	overdue bool             // at the latest sample

	// The rate is the quotient of these sums, in which old samples fade.
	bytes float64
	busy  time.Duration

	measured  bool // the rate is no longer a guess
	unusedFor int  // calls of age since the latest piece
}

// A mark records when a piece was queued.
type mark struct {
	at      time.Duration
	end     int64 // socketRate.queued afterward
	isAlone bool  // the socket had no earlier piece on its way
}

// An interval is the time between two samples.
type interval struct {
	Path
	start, end time.Duration
	late       bool // it is much longer than intended
	stalled    bool // see Balancer.Stalled
}

func newSocketRate(slot int, guess float64) socketRate {
	return socketRate{slot: slot, bytes: guess * guessWeight.Seconds(), busy: guessWeight}
}

func (s *socketRate) rate() float64 { return max(s.bytes/s.busy.Seconds(), minRate) }

// backlog returns the bytes that were unacknowledged at the latest sample, or have been queued since.
func (s *socketRate) backlog() int64 { return s.queued - s.delivered }

// room returns the bytes that may still be queued on the socket. As in TCP's slow start, the backlog of a new socket grows
// with what it has delivered, because its rate may be far from the guess.
func (s *socketRate) room() int {
	const initialWindow = 4 * MinPiece
	return int(min(initialWindow+2*s.delivered-s.backlog(), 1<<30))
}

func (s *socketRate) timeFor(bytes int64) time.Duration { return seconds(float64(bytes) / s.rate()) }

func (s *socketRate) bytesIn(d time.Duration) int { return int(min(s.rate()*d.Seconds(), 1<<30)) }

// sample takes note of the current backlog. It returns the bytes that were delivered during i, and the part of i in
// which the socket was busy, which is 0 if that is unknown.
func (s *socketRate) sample(i interval, backlog int) (bytes int64, busy time.Duration) {
	if s.marks.Len() == 0 { // it has only small messages, if any
		s.delivered = s.queued
		return 0, 0
	}

	due := s.marks.At(0).at + i.RoundTrip
	mayBeBusy := max(i.end-max(i.start, due), 0)
	bytes = s.acknowledge(i, backlog)

	wasOverdue := s.overdue
	s.overdue = s.marks.Len() > 0 && s.marks.At(0).at+i.RoundTrip < i.end
	switch {
	case i.stalled:
		return bytes, 0
	case s.overdue:
		busy = mayBeBusy
	case wasOverdue && !i.late: // it has caught up at some time in between
		busy = mayBeBusy / 2
	default: // the samples have missed its busy time, so they only give a lower bound on the rate
		if longest := max(mayBeBusy, minPieceTime); s.timeFor(bytes) > longest {
			s.record(bytes, longest, i.RoundTrip)
		}
		return bytes, 0
	}

	s.record(bytes, busy, i.RoundTrip)
	return bytes, busy
}

// acknowledge removes the marks that have been delivered, and returns the number of newly delivered bytes.
func (s *socketRate) acknowledge(i interval, backlog int) int64 {
	if backlog <= i.Segment { // the peer may be delaying this acknowledgment
		backlog = 0
	}

	// This is negative if the backlog has older data that was not being measured, whose delivery will then count too.
	bytes := s.backlog() - int64(backlog)
	s.delivered += bytes
	for s.marks.Len() > 0 && s.marks.At(0).end <= s.delivered {
		if m := s.marks.Take(0); m.isAlone {
			s.delay = i.end - m.at
		}
	}
	if s.marks.Len() == 0 { // only small messages are left, and no sample may follow
		s.delivered = s.queued
	}
	return max(bytes, 0)
}

// record adds a sample to the rate.
func (s *socketRate) record(bytes int64, busy, roundTrip time.Duration) {
	s.bytes += float64(bytes)
	s.busy += busy
	if !s.measured && bytes > 0 { // drop the guess
		s.measured = true
		s.bytes = float64(bytes)
		s.busy = max(s.busy-guessWeight, minInterval)
	}

	// Remember at least a few pieces, however slow the socket is.
	memory := max(minMemory, 4*roundTrip)
	if s.busy > memory && s.bytes > 8*MinPiece {
		s.bytes /= 2
		s.busy /= 2
	}
}

// age is called after each epoch. It doubles the rate of a socket that has long seemed too slow for any piece, which
// would otherwise never be measured again.
func (s *socketRate) age() {
	const patience = 16 // epochs

	s.unusedFor++
	if s.unusedFor%patience == 0 && s.marks.Len() == 0 {
		s.busy = max(s.busy/2, minPieceTime)
	}
}
