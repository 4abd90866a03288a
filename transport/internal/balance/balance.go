// Package balance decides how many sockets a connection uses for large messages, and which bytes go on which
// (docs/adr/tcp.md). It performs no I/O and reads no clock.
//
// The sender of a direction decides alone. It reports the bytes that it queues on each socket, and samples how many
// of them are still unacknowledged. That yields a rate for each socket (socketrate.go), by which a [Balancer] divides
// messages, and one for the connection, by which it tries more sockets (search.go). After a packet has been
// lost in a crowded switch, it also limits the send buffers (overflow.go).
//
// # The search
//
// A single socket may be slow because the network limits each socket, or because the link is full. The two look alike
// until the sender tries more sockets. It measures in epochs, each of which has at least 8 ms in which data was waiting
// for the network. A trial uses more sockets for three epochs, and is compared with the two epochs before it.
//
// Suppose that a link has 500 Mbit/s, and that a cloud limits each socket to 100 Mbit/s:
//
//	time   sockets  Mbit/s
//	0      1        100     The first two epochs give the rate to beat.
//	0.1 s  4        400     The first trial needs a gain of 25%, and finds 300%. That much proves a limit on
//	                        each socket, so the search doubles the number once more without a trial.
//	0.2 s  8        500
//	0.3 s  16       500     Further trials need a gain of 10%. This one fails, and the search returns to 8.
//	0.9 s  16       500     It repeats the trial after 0.6 s, then after 1.2 s, 2.4 s and so on, up to 30 s.
//	16 s   1        100     The limit may have gone, so the search starts over. It finds 8 again, and keeps
//	                        them for 64 s this time, and for 256 s from then on.
//
// The times of 16 s, 64 s and 256 s count only while the connection sends, as this one does all the time.
//
// Without a limit on each socket, the first trial would have failed too. The search would have stayed with one socket, and
// repeated the trial with 4 at the same growing intervals. A packet that is lost on a long path counts as proof of a limit,
// because it shrinks the congestion window of its socket for many round trips.
//
// Instants are durations since any fixed one. Rates are in bytes per second.
package balance

import "time"

// MinPiece is the smallest number of bytes that is worth a frame on another socket. A message of at most this size
// always takes the first socket.
const MinPiece = 16 << 10

const (
	// minPieceTime makes the pieces of a fast socket large enough to pay for their system calls.
	minPieceTime = 100 * time.Microsecond
	// detourTime is what a message must gain by leaving the first socket, which costs it a second frame.
	detourTime = 50 * time.Microsecond
	// minHorizon is the backlog that keeps a socket busy while the Go scheduler delays its sender.
	minHorizon = 20 * time.Millisecond

	// The limits of the interval between samples. The first bounds their cost.
	minInterval = 250 * time.Microsecond
	maxInterval = 5 * time.Millisecond
	// maxSilence is Linux's shortest retransmission timeout.
	maxSilence = 200 * time.Millisecond
)

// A Path describes the network between the ends of a connection. Zero means unknown.
type Path struct {
	// RoundTrip is the round-trip time without queues.
	RoundTrip time.Duration
	// Segment is the number of bytes in a full segment. The peer may delay the acknowledgment of a single one.
	Segment int
	// Retransmissions is the number of segments that the first socket has had to send again.
	Retransmissions int
}

// isShort reports whether a socket soon recovers from a lost packet. A loss on such a path suggests that a switch has
// overflowed.
func (p Path) isShort() bool { return p.RoundTrip < minLossyRoundTrip }

// A Balancer holds what is known about one direction of a connection. It is not safe for concurrent use.
//
// Each socket has a slot, on which both ends agree, and an index, which is its position among the calls of AddSocket.
// A Balancer that wants n sockets uses the slots below n, as far as they are filled.
type Balancer struct {
	rank    *Rank
	path    Path
	losses  lossDetector
	sockets []socketRate // by index
	search  search

	measuring    bool          // some socket has marks
	draining     bool          // the latest sample has seen data from before restartEpoch
	sampledAt    time.Duration // or when measuring began
	progressedAt time.Duration // the latest sample that saw an acknowledgment
	silence      silence       // since then
}

// A silence is busy time without an acknowledgment. It counts only once it has ended, and has thus turned out not to be
// a stall.
type silence struct {
	busy   time.Duration
	others float64 // the bytes that the rank's other connections have delivered meanwhile
}

// New returns a Balancer without sockets, which will want from least to most of them. It wants multiples of least
// where possible, so that each of that many networks gets the same number.
func New(rank *Rank, least, most int) *Balancer {
	return &Balancer{rank: rank, search: newSearch(least, most)}
}

// SetPath updates what is known about the path. The caller should do so regularly while it sends large messages.
func (b *Balancer) SetPath(path Path, now time.Duration) {
	b.path = path
	hasLoss := b.losses.update(path, now)

	switch {
	case hasLoss && path.isShort():
		b.rank.noteLoss(now)
	case hasLoss:
		b.search.lossy = true
	}
}

// AddSocket fills a slot. The first call must fill slot 0.
func (b *Balancer) AddSocket(slot int) {
	// A cautious guess, because an underestimate is corrected sooner than a backlog on a slow socket is delivered.
	guess := unknownRate
	if inUse := b.filled(b.search.settled); inUse > 0 && b.sockets[0].measured {
		guess = b.rateOf(b.search.settled) / float64(inUse) / 2
	}

	b.sockets = append(b.sockets, newSocketRate(slot, guess))
	b.restartEpoch()
}

// Wanted returns the number of slots that should be filled.
func (b *Balancer) Wanted() int { return b.search.sockets }

// InUse returns the number of sockets that carry data, apart from those that are only on trial.
func (b *Balancer) InUse() int { return b.filled(b.search.settled) }

// filled returns the number of sockets in the first n slots.
func (b *Balancer) filled(n int) int {
	count := 0
	for i := range b.sockets {
		if b.sockets[i].slot < n {
			count++
		}
	}
	return count
}

// rateOf returns the total rate of the sockets in the first n slots.
func (b *Balancer) rateOf(n int) float64 {
	total := 0.0
	for i := range b.sockets {
		if s := &b.sockets[i]; s.slot < n {
			total += s.rate()
		}
	}
	return total
}

// A Piece is a number of bytes for a socket.
type Piece struct {
	Socket int // an index
	Bytes  int
}

// Next returns the next piece of a message of the given size, of which remaining bytes have no socket yet. Bit i of
// full is set if socket i takes no more. If ok is false, the caller must try again after a write or a sample.
//
// The piece goes to the socket that would deliver it first. Its size is that socket's share of the message, so that
// all pieces arrive at about the same time.
func (b *Balancer) Next(size, remaining int, full uint32) (piece Piece, ok bool) {
	b.search.short = size < minLongMessage
	if b.Wanted() == 1 {
		return Piece{Socket: 0, Bytes: remaining}, full&1 == 0
	}

	// If that socket is full, waiting for it is still faster than using another.
	index := b.fastest()
	if index < 0 || full&(1<<index) != 0 {
		return Piece{}, false
	}
	s := &b.sockets[index]

	// Data that a socket has taken cannot move to another. Keep the rest until the rates are better known.
	horizon := b.horizon()
	if b.path.RoundTrip > 0 && s.timeFor(s.backlog()) > horizon {
		return Piece{}, false
	}

	smallest := max(MinPiece, s.bytesIn(minPieceTime))
	share := int(float64(size) * s.rate() / b.rateOf(b.Wanted()))
	bytes := max(smallest, min(share, s.bytesIn(horizon/2)))
	bytes = min(bytes, s.room())
	if remaining-bytes < min(smallest, bytes)/2 {
		bytes = remaining
	}
	return Piece{Socket: index, Bytes: bytes}, true
}

// fastest returns the index of the socket that would be the first to deliver a small piece, or -1 if none has room.
func (b *Balancer) fastest() int {
	best := -1
	var bestTime time.Duration
	for i := range b.sockets {
		s := &b.sockets[i]
		if s.slot >= b.Wanted() || s.room() < MinPiece {
			continue
		}

		arrival := s.timeFor(s.backlog() + MinPiece)
		if i > 0 {
			arrival += detourTime
		}
		if best < 0 || arrival < bestTime {
			best = i
			bestTime = arrival
		}
	}
	return best
}

// horizon returns the longest backlog that a socket may have.
//
// A longer backlog would only wait in some queue, and the retransmission of a lost packet would wait behind it. But the
// horizon exceeds any delay that all sockets have in common even when they have no backlog. Otherwise a queue that other
// traffic has filled would shrink the backlogs, and with them the rates, to nothing.
func (b *Balancer) horizon() time.Duration {
	var common time.Duration
	for i := range b.sockets {
		if s := &b.sockets[i]; s.marks.Len() > 0 && (common == 0 || s.delay < common) {
			common = s.delay
		}
	}
	return max(minHorizon+2*b.path.RoundTrip, minHorizon+common)
}

// Sent records that a piece of a large message has been queued on a socket. The caller must then call Sample for as
// long as Measuring reports true.
func (b *Balancer) Sent(piece Piece, now time.Duration) {
	b.rank.noteSend(b, piece.Bytes)
	if !b.measuring {
		if b.search.rests(now) && !b.overflows(now) { // the size of a small send buffer follows the rate
			return
		}
		b.measuring = true
		b.sampledAt = now
		b.progressedAt = now
		b.silence = silence{}
	}

	s := &b.sockets[piece.Socket]
	s.queued += int64(piece.Bytes)
	s.unusedFor = 0
	isAlone := s.marks.Len() == 0
	*s.marks.Push() = mark{at: now, end: s.queued, isAlone: isAlone}
}

// SentSmall records that other bytes have been queued on the first socket.
func (b *Balancer) SentSmall(bytes int) {
	if b.measuring {
		b.sockets[0].queued += int64(bytes)
	}
}

// Measuring reports whether pieces are on their way.
func (b *Balancer) Measuring() bool { return b.measuring }

// Stalled reports whether nothing has been acknowledged for longer than the rate explains. Either the peer is not
// reading, or the sockets are waiting for a timeout. Such time says nothing about the rates.
func (b *Balancer) Stalled() bool {
	// One acknowledgment can cover a whole offloaded segment of 64 KiB.
	const bytesPerAck = 64 << 10

	limit := maxSilence
	if first := &b.sockets[0]; first.measured {
		limit = min(limit, 4*first.timeFor(bytesPerAck))
	}
	return b.sampledAt-b.progressedAt > minHorizon+2*b.path.RoundTrip+limit
}

// Interval returns the time after which the next sample is due.
func (b *Balancer) Interval() time.Duration {
	if b.Stalled() {
		return minHorizon
	}

	// Sample a few times per round trip, but not much more often than acknowledgments arrive.
	interval := b.path.RoundTrip / 4
	if b.sockets[0].measured {
		interval = max(interval, seconds(MinPiece/b.rateOf(b.Wanted())))
	}
	return min(max(interval, minInterval), maxInterval)
}

// A Reading is what a connection has achieved between two samples.
type Reading struct {
	// Bytes is the number of bytes that were acknowledged.
	Bytes int64
	// Busy is the time for which data was waiting, not counting its round trip.
	Busy time.Duration

	elapsed time.Duration
}

// Sample updates the rates. backlogs holds, by index, the bytes that have been queued on each socket and that the peer has
// not acknowledged. The caller must pass the result to Adapt.
func (b *Balancer) Sample(now time.Duration, backlogs []int) Reading {
	reading := Reading{elapsed: now - b.sampledAt}
	sampled := interval{Path: b.path, start: b.sampledAt, end: now}
	sampled.late = reading.elapsed > 4*max(b.Interval(), time.Millisecond) // timers are no finer than that
	b.sampledAt = now
	sampled.stalled = b.Stalled()

	b.measuring = false
	for i := range b.sockets {
		s := &b.sockets[i]
		bytes, busy := s.sample(sampled, backlogs[i])
		reading.Bytes += bytes
		reading.Busy = max(reading.Busy, busy)
		b.measuring = b.measuring || s.marks.Len() > 0
	}

	if reading.Bytes > 0 {
		b.progressedAt = now
	}
	if sampled.stalled {
		b.silence = silence{}
		return Reading{}
	}
	return reading
}

// Adapt lets the search for the best number of sockets take a step. own is the latest result of Sample. others holds
// the bytes that the rank's other connections have delivered meanwhile, and busyConns counts the connections that
// were busy.
//
// The search needs both, because more sockets that only take a larger share of the rank's link gain nothing; see
// epoch.rate.
func (b *Balancer) Adapt(own Reading, others int64, busyConns int) {
	b.search.sendingTime += own.elapsed

	if b.draining {
		b.draining = b.hasOldData()
		return
	}
	if own.Busy == 0 {
		b.search.addIdle(b.sampledAt)
		return
	}

	b.silence.busy += own.Busy
	b.silence.others += float64(others) * own.Busy.Seconds() / own.elapsed.Seconds()
	if own.Bytes == 0 {
		return
	}
	b.search.epoch.add(own.Bytes, b.silence, busyConns)
	b.silence = silence{}

	if b.search.epoch.isComplete(b.Wanted(), b.path.RoundTrip) {
		b.endEpoch()
	}
}

// endEpoch passes a complete epoch to the search.
func (b *Balancer) endEpoch() {
	for i := range b.sockets {
		if s := &b.sockets[i]; s.slot < b.Wanted() {
			s.age()
		}
	}

	before := b.Wanted()
	b.search.endEpoch(b.sampledAt, b.filled(before), b.overflows(b.sampledAt))
	if b.Wanted() != before {
		b.restartEpoch()
	}
}

// restartEpoch follows a change of the sockets in use. The data that is on its way shows nothing about the new ones.
func (b *Balancer) restartEpoch() {
	b.search.epoch = epoch{}
	for i := range b.sockets {
		b.sockets[i].old = b.sockets[i].queued
	}
	b.draining = b.hasOldData()
	b.silence = silence{}
}

// hasOldData reports whether data from before restartEpoch is still on its way.
func (b *Balancer) hasOldData() bool {
	for i := range b.sockets {
		if s := &b.sockets[i]; s.delivered < s.old {
			return true
		}
	}
	return false
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
