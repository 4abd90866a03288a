// Package balance decides how many sockets a connection uses for large messages, and which bytes go on which.
// It performs no I/O and reads no clock.
//
// The sender of each direction decides alone. It reports the bytes that it queues on each socket, and regularly
// takes a sample of how many are still unacknowledged. Those bytes are the socket's backlog. The samples give a
// rate for each socket (socketrate.go), by which a [Balancer] divides messages into pieces. They also give a
// rate for the whole [Rank], by which it searches for the best number of sockets per peer (search.go). If
// a lost packet suggests that a switch has overflowed, the Balancer also limits the send buffers (overflow.go).
//
// A fixed number of sockets with equal shares would run at the pace of the slowest socket, and would overflow
// small switch buffers. Multipath TCP opens several paths only if an administrator has configured them.
//
// # The search
//
// A single socket may be slow because each socket is limited, or because the link is full. Clouds limit the
// rate of each TCP connection, and only one core can encrypt its data. The two cases look alike until the
// sender tries more sockets. It measures the rate in epochs. An epoch lasts until data has been waiting for
// the network for at least 8 ms, and longer on a slow or distant path. A trial uses more sockets for up to three
// epochs, and is compared with the two epochs before it. The rules are:
//
//   - The first trial goes from 1 to 4 sockets. If the rate at least doubles, the search settles on 8 at once.
//     If it rises by at least 25%, the search settles on 4.
//   - Each further trial doubles the number, up to 16. The search keeps the new number if the rate rises by at
//     least 10%.
//   - After a failed trial, the search returns to the previous number, and repeats the trial after a pause.
//   - If the CPUs seem overloaded, the first trial succeeds only if it doubles the rate. If it fails, the next one
//     waits for 30 s.
//   - If the rank has spare CPUs and sends at least 700 MB/s to each peer, the first trial needs no gain. It fails
//     only if it halves the rate. This rule does not apply to short messages, or while a switch overflows.
//
// A rank has one search for all its peers, because they share its link and its CPUs. A connection that searched
// alone would mistake the bandwidth that it takes from the others for a gain. And the rank would pay for the trials
// of each peer in turn.
//
// Suppose that a link has 500 Mbit/s, and that a cloud limits each socket to 100 Mbit/s:
//
//	time   sockets  Mbit/s
//	0      1        100     The first two epochs give the rate to beat.
//	0.1 s  4        400     The first trial needs a gain of 25%, and finds 300%. That much proves a limit on
//	                        each socket, so the search doubles the number once more without a trial.
//	0.2 s  8        500
//	0.3 s  16       500     Further trials need a gain of 10%. This one fails, and the search returns to 8.
//	2 s    16       500     It repeats the trial after pauses that double from 0.6 s up to 30 s. A pause also
//	                        lasts until the rank has sent 16 times the bytes of the trial, here for 1.7 s.
//	16 s   1        100     The limit may have gone, so the search starts over. It finds 8 again, and keeps
//	                        them for 64 s this time, and for 256 s from then on.
//
// The times of 16 s, 64 s and 256 s count only while the rank sends, which it does all the time in this
// example.
//
// With a limit of 350 Mbit/s, the first trial would have gained 43%. The search would have settled on 4
// sockets, and its trials with 8 would have failed. Without any limit, the first trial would have failed. The
// search would have stayed with one socket, and repeated the trial with 4 at the same growing intervals.
//
// If a packet is lost on a path with a round trip of at least 2 ms, the search goes from 1 to 8 sockets without
// a trial. The loss acts like a limit, because it shrinks the congestion window of its socket for many round
// trips.
//
// All points in time, such as the arguments named now, are durations since a start that the caller chooses.
// Rates are in bytes per second.
package balance

import "time"

// MinPiece is the smallest number of bytes that is worth a frame on another socket. A message of at most this size
// always takes the first socket.
const MinPiece = 16 << 10

const (
	// minPieceTime is the least time that a socket should need to deliver a piece. On a fast socket, smaller
	// pieces would not be worth their system calls.
	minPieceTime = 100 * time.Microsecond
	// detourTime is how much sooner another socket must deliver a piece to be preferred to the first socket. A
	// message that leaves the first socket needs a second frame, because its header stays there.
	detourTime = 50 * time.Microsecond
	// minHorizon is the backlog, as the time to deliver it, that a socket may always have. It keeps the socket
	// busy while the Go scheduler delays the sender.
	minHorizon = 20 * time.Millisecond

	// The limits of the interval between samples. minInterval bounds the CPU time that the samples take.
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

// isShort reports whether the round trip is so short that a socket soon recovers from a lost packet. A loss on
// such a path suggests that a switch has overflowed.
func (p Path) isShort() bool { return p.RoundTrip < minLossyRoundTrip }

// A Balancer holds what is known about one direction of a connection. It is not safe for concurrent use.
//
// A socket has two numbers. Its slot, from 0 to 15, is the same at both ends of the connection. Its index is
// its position among the calls of AddSocket. They differ if the sockets finish opening out of order. A Balancer
// that wants 4 sockets uses the sockets in slots 0 to 3, and does without any that are not open yet.
type Balancer struct {
	rank    *Rank
	path    Path
	losses  lossDetector
	sockets []socketRate // by index
	search  *search      // shared with the rank's other connections

	measuring    bool          // some socket has pieces that are not acknowledged yet
	sampledAt    time.Duration // the time of the latest sample, or when measuring began
	progressedAt time.Duration // the time of the latest sample that saw an acknowledgment
}

// New returns a Balancer that has no sockets yet, and will want between least and most of them. least is
// normally the number of networks. The Balancer wants a multiple of least where possible, so that each network
// gets the same number of sockets.
func New(rank *Rank, least, most int) *Balancer {
	return &Balancer{rank: rank, search: rank.searchFor(least, most)}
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

// AddSocket records that the socket in the given slot is open. The first call must be for slot 0.
func (b *Balancer) AddSocket(slot int) {
	// Guess half of the mean rate of the sockets in use. A guess that is too low is soon corrected. One that is
	// too high puts a long backlog on a slow socket, which delays the message.
	guess := unknownRate
	if inUse := b.filled(b.search.settled); inUse > 0 && b.sockets[0].measured {
		guess = b.rateOf(b.search.settled) / float64(inUse) / 2
	}

	b.sockets = append(b.sockets, newSocketRate(slot, guess))
	if slot > 0 && slot < b.Wanted() { // otherwise the peer is new, or has opened the socket for its own trial
		b.search.discardEpoch()
		b.markOld()
	}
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

	// If the fastest socket is full, waiting for it is still faster than using a slower one.
	index := b.fastest()
	if index < 0 || full&(1<<index) != 0 {
		return Piece{}, false
	}
	s := &b.sockets[index]

	// Data that a socket has taken cannot move to another. Once the socket has enough to stay busy, hold back the
	// rest, so that it can be divided by later and better estimates of the rates.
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

// horizon returns the longest backlog that a socket may have, as the time that the socket needs to deliver it.
//
// The horizon is normally minHorizon plus two round trips. A longer backlog would only wait in some queue, and
// the retransmission of a lost packet would wait behind it.
//
// Suppose, however, that other traffic has filled a queue in the network, so that even a lone piece takes 50 ms
// on every socket. With a horizon of 20 ms, each socket would seem slow and get less data. It would then seem
// slower still, until the rates reached zero. The horizon therefore grows to minHorizon plus the delay that all
// busy sockets have in common, here 70 ms.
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
// long as Measuring reports true. It may pause while the Balancer is Stalled, until it queues the next piece.
func (b *Balancer) Sent(piece Piece, now time.Duration) {
	b.rank.noteSend(b, piece.Bytes)
	b.search.sent += int64(piece.Bytes)
	if !b.measuring {
		if b.search.rests(now) && !b.overflows(now) { // during an overflow, SendBuffer needs current rates
			return
		}
		b.measuring = true
		b.sampledAt = now
		b.progressedAt = now
	}

	s := &b.sockets[piece.Socket]
	s.queued += int64(piece.Bytes)
	s.unusedFor = 0
	isAlone := s.marks.Len() == 0
	*s.marks.Push() = mark{at: now, end: s.queued, isAlone: isAlone}
}

// SentSmall records that a message too small to divide has been queued on the first socket. Its bytes are part
// of that socket's backlog.
func (b *Balancer) SentSmall(bytes int) {
	if b.measuring {
		b.sockets[0].queued += int64(bytes)
	}
}

// Measuring reports whether any piece that is being measured has yet to be acknowledged.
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
	from  *Balancer
	bytes int64 // that were acknowledged
	// busy is the time for which data was waiting for the network, that is, unacknowledged for more than a round
	// trip.
	busy    time.Duration
	elapsed time.Duration
	late    bool // see interval.late
	stalled bool // the interval says nothing about the network; see Balancer.Stalled
}

// Sample updates the rates. backlogs holds, by index, the bytes that have been queued on each socket and that the peer has
// not acknowledged. The caller must pass the result to [Rank.Adapt].
func (b *Balancer) Sample(now time.Duration, backlogs []int) Reading {
	reading := Reading{from: b, elapsed: now - b.sampledAt}
	sampled := interval{Path: b.path, start: b.sampledAt, end: now}
	sampled.late = reading.elapsed > 4*max(b.Interval(), time.Millisecond) // timers are no finer than that
	reading.late = sampled.late
	b.sampledAt = now
	sampled.stalled = b.Stalled()

	b.measuring = false
	for i := range b.sockets {
		s := &b.sockets[i]
		bytes, busy := s.sample(sampled, backlogs[i])
		reading.bytes += bytes
		reading.busy = max(reading.busy, busy)
		b.measuring = b.measuring || s.marks.Len() > 0
	}

	if reading.bytes > 0 {
		b.progressedAt = now
	}
	if sampled.stalled {
		return Reading{from: b, stalled: true}
	}
	return reading
}

// age applies socketRate.age to the wanted sockets. The search calls it after each epoch.
func (b *Balancer) age() {
	for i := range b.sockets {
		if s := &b.sockets[i]; s.slot < b.Wanted() {
			s.age()
		}
	}
}

// markOld marks all queued data as old, after the set of sockets has changed. The next epoch begins only once that
// data has been delivered, because it says nothing about the new set.
func (b *Balancer) markOld() {
	for i := range b.sockets {
		b.sockets[i].old = b.sockets[i].queued
	}
}

// hasOldData reports whether data from before markOld is still on its way.
func (b *Balancer) hasOldData() bool {
	for i := range b.sockets {
		if s := &b.sockets[i]; s.delivered < s.old {
			return true
		}
	}
	return false
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
