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
	// guessWeight is the weight of the initial guess, which counts like a measurement over this much busy time.
	guessWeight = 2 * time.Millisecond
	// minMemory is the busy time over which a rate is averaged, unless round trips are long.
	minMemory = 50 * time.Millisecond
)

// A socketRate estimates the rate of one socket.
//
// The socket is busy while it has overdue data, which is data that is still unacknowledged a round trip after
// it was queued. Its rate is the bytes that it has delivered, divided by the time for which it was busy. A
// socket that delivers 1 MB in 10 ms and is then idle for 90 ms thus has a rate of 100 MB/s. This rate does not
// depend on how much is queued, or in what bursts. It includes every cause of delay: a limit in the network,
// the congestion window, or a busy CPU.
type socketRate struct {
	slot int

	// These count bytes since the socket was added.
	queued    int64
	delivered int64
	old       int64 // the value of queued at Balancer.markOld

	marks   fifo.Queue[mark] // the pieces that are on their way
	delay   time.Duration    // from queuing to acknowledgment, of the latest piece that had the socket to itself
	overdue bool             // at the latest sample

	// The rate is bytes divided by busy. record halves both from time to time, so that old samples count less.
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
	late       bool // the sample at its end came much later than intended
	stalled    bool // see Balancer.Stalled
}

func newSocketRate(slot int, guess float64) socketRate {
	return socketRate{slot: slot, bytes: guess * guessWeight.Seconds(), busy: guessWeight}
}

func (s *socketRate) rate() float64 { return max(s.bytes/s.busy.Seconds(), minRate) }

// backlog returns the bytes that were unacknowledged at the latest sample, or have been queued since.
func (s *socketRate) backlog() int64 { return s.queued - s.delivered }

// room returns the bytes that may still be queued on the socket. The rate of a new socket may be far below the
// guess, so its backlog starts small, as in TCP's slow start: it may be 64 KiB plus twice what the socket has
// delivered.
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
	case wasOverdue && !i.late: // the socket caught up at an unknown time in the interval, so assume the middle
		busy = mayBeBusy / 2
	default: // the busy time is unknown, so the sample gives only a lower bound on the rate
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

	// The difference is negative if the kernel's backlog includes data that was queued while the Balancer was not
	// measuring. That lowers s.delivered, so later samples count the delivery of that data too.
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

// age is called after each epoch. A socket that seems very slow gets no pieces, so it would never be measured
// again, even after it has recovered. For every 16 epochs without a piece, age therefore doubles the estimated
// rate, until the socket gets a piece again.
func (s *socketRate) age() {
	const patience = 16 // epochs

	s.unusedFor++
	if s.unusedFor%patience == 0 && s.marks.Len() == 0 {
		s.busy = max(s.busy/2, minPieceTime)
	}
}
