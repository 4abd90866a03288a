package shm

import (
	"fmt"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/sys/prefetch"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// Each direction of a link is a single-producer, single-consumer queue. It consists of slotCount
// slots and a ring of bytes, both used cyclically. A message travels in one or more fragments. Each
// fragment takes a slot, and one that is too large for its slot also takes the next bytes of the ring:
//
//	          receiver's position           sender's position
//	                  v                             v
//	slots   |  free   | 8 KiB   | 100 B   | 8 KiB   |  free   |
//	                      |      (inline)     |
//	                      v                   v
//	ring    |  free   |    8 KiB     |    8 KiB     |  free   |
//
// A slot does not say where in the ring its fragment is. Both ends derive that from the sizes of
// the earlier fragments; see position.after.
//
// Two atomic stores pass the memory back and forth:
//
//	          publish: the sender stores slot.number
//	        ----------------------------------------->
//	free                                                 published
//	        <-----------------------------------------
//	          consume: the receiver stores endpoint.consumed
//
// Instead of fragments, a slot can carry an offer of the whole message; see offer_linux.go.

const (
	// slotCount is the number of slots per direction.
	slotCount = 32
	// maxInline is the size in bytes of the largest fragment that is stored in its slot. With the 24
	// bytes of the other fields, a slot takes four cache lines.
	maxInline = 232
	// A message is split into about fragmentsPerMessage fragments of at least minFragment bytes, so
	// that the receiver copies one while the sender copies the next. For the same reason, no fragment
	// exceeds 1/minFragmentsPerRing of the ring.
	fragmentsPerMessage = 8
	minFragment         = 8 << 10
	minFragmentsPerRing = 4

	cacheLine = 64 // bytes
	// ringUnit is the granularity of the ring in bytes. Whole cache lines keep the two ends from working
	// on the same one. It must also exceed maxInline: otherwise the rest of the ring could become so short
	// that every later fragment is inline, and the position would never wrap around.
	ringUnit = 4 * cacheLine
)

// A slot describes one fragment of a message, or an offer of the whole message. The receiver polls
// the slot itself, so the smallest messages take a single transfer between caches:
//
//	0        4       8     12    16      20     24                              256
//	| number | state | seq | tag | total | size | data: a fragment or an offer  |
//
// The sender writes all fields. The receiver writes only state, to answer an offer.
type slot struct {
	number   uint32 // position in the queue, counting from 1; stored last
	state    uint32 // isFragment, or the state of an offer
	seq, tag uint32
	total    uint32 // bytes in the message
	size     uint32 // bytes in the fragment; above maxInline, they are the next bytes of the ring
	data     [maxInline]byte
}

// Values of slot.state. The transitions between the states of an offer are drawn at [offer].
const (
	isFragment     = iota
	offerOpen      // the receiver may read the send buffer
	offerTaken     // the receiver has copied the message
	offerDeclined  // the sender must send the message in fragments
	offerWithdrawn // the send has failed, and anything read from its buffer is invalid
)

// isPublished reports whether the sender has published s under the given number. Until then, s has
// the number from the previous pass through the slots, so the receiver never needs to clear it.
func (s *slot) isPublished(number uint32) bool {
	// Load the second cache line of s, so that it arrives together with the first instead of after
	// it. The compiler does not remove an atomic load.
	atomic.LoadUint64(wordOf(s.data[cacheLine:]))

	return atomic.LoadUint32(&s.number) == number
}

// A position counts the slots and ring bytes that have passed through a queue, modulo 2³². The
// overflow is harmless, because slotCount and the size of a ring are powers of two.
type position struct{ slots, bytes uint32 }

// pack returns p as one word, so that one atomic store publishes both counts.
func (p position) pack() uint64 { return uint64(p.slots)<<32 | uint64(p.bytes) }

// unpack is the inverse of position.pack.
func unpack(v uint64) position { return position{slots: uint32(v >> 32), bytes: uint32(v)} }

// after returns the position that follows a slot with a fragment of the given size. Fragments in
// the ring take whole units.
func (p position) after(size int) position {
	p.slots++
	if size > maxInline {
		p.bytes += uint32(size+ringUnit-1) &^ (ringUnit - 1)
	}
	return p
}

// A cursor is one end's private state of a queue.
type cursor struct {
	position // of the next slot to publish or consume
	ring     []byte
	copied   int // bytes of the current message
}

// contiguous returns the ring from the current position to its end.
func (c *cursor) contiguous() []byte {
	off := c.bytes & uint32(len(c.ring)-1)
	return c.ring[off:]
}

// canStart reports whether a fragment of the given size can start at the current position.
// Fragments do not wrap around the end of the ring.
func (c *cursor) canStart(size int) bool { return size <= maxInline || size <= len(c.contiguous()) }

// fragment returns the memory of the fragment in s, the current slot.
func (c *cursor) fragment(s *slot, size int) []byte {
	if size <= maxInline {
		return s.data[:size]
	}
	return c.contiguous()[:size]
}

// sender is the private state of a queue's sending end. A message takes one of these paths:
//
//	         makeOffer succeeds              the receiver takes it
//	start  -------------------->  offered  ------------------------>  done
//	  |                              |                                 ^
//	  |                              | the receiver declines it        |
//	  |      otherwise               v        the last is published    |
//	  +------------------------>  fragments  --------------------------+
type sender struct {
	cursor
	consumed position // the receiver's position when it was last read
	offer    *slot    // the offer of the current message, until it is answered
	declined bool     // the receiver has declined the current message's offer
}

// hasRoom reports whether the queue is known to have room for a fragment of the given size.
func (s *sender) hasRoom(size int) bool {
	end := s.after(size)
	return end.slots-s.consumed.slots <= slotCount &&
		end.bytes-s.consumed.bytes <= uint32(len(s.ring))
}

// nextSlot returns the slot for a fragment of the given size, or nil if the queue is full. Only
// publish uses the slot up, so the caller may abandon it.
func (l *link) nextSlot(size int) *slot {
	if !l.tx.hasRoom(size) {
		// The receiver keeps writing its position, so reading it usually misses the cache. An old
		// copy is safe until it runs out, because it can only understate the room.
		l.tx.consumed = unpack(atomic.LoadUint64(&l.peer.consumed))
		if !l.tx.hasRoom(size) {
			return nil
		}
	}
	return &l.self.slots[l.tx.slots%slotCount]
}

// publish passes s, the slot from nextSlot, to the receiver. The caller has already written the
// fragment or the offer.
func (l *link) publish(s *slot, state uint32, e stream.Envelope, size int) {
	l.tx.position = l.tx.after(size)
	s.state = state
	s.seq = e.Seq
	s.tag = e.Tag
	s.total = uint32(e.Len)
	s.size = uint32(size)

	// The receiver may be polling number, and reads everything else as soon as it changes.
	atomic.StoreUint32(&s.number, l.tx.slots)
	l.wakePeer(wakeForRecv)

	// Claim cache lines for a later send. Skip the next slot, because the receiver is about to
	// poll it and would take them back.
	afterNext := &l.self.slots[(l.tx.slots+1)%slotCount]
	prefetch.Write(afterNext.data[:2*cacheLine])
}

// consume returns the current slot and its fragment to the sender, which may overwrite them at
// once. The caller must have finished reading both.
func (l *link) consume(size int) {
	l.rx.position = l.rx.after(size)
	atomic.StoreUint64(&l.self.consumed, l.rx.pack())
	l.wakePeer(wakeForSend)
}

// Send implements [stream.Link]. Each call moves the message along the paths drawn at [sender].
func (l *link) Send(b []byte, seq, tag uint32) (stream.Progress, error) {
	tx := &l.tx
	e := stream.Envelope{Seq: seq, Tag: tag, Len: len(b)}

	// Check the peer before the offer. In the other order, the peer could take the offer and close
	// between the two loads, and a send that was delivered would fail.
	peerErr := l.peerErr()
	if tx.offer != nil {
		switch atomic.LoadUint32(&tx.offer.state) {
		case offerTaken:
			tx.offer = nil
			return stream.Done, nil
		case offerDeclined:
			tx.offer = nil
			tx.declined = true
		default: // no answer yet
			return stream.Blocked, peerErr
		}
	}
	if peerErr != nil {
		return stream.Blocked, peerErr
	}

	mayOffer := len(b) >= minOffer && tx.copied == 0 && !tx.declined
	if mayOffer {
		s := l.nextSlot(0)
		if s == nil {
			return stream.Blocked, nil
		}
		if o, ok := l.makeOffer(b); ok {
			*offerOf(s) = o
			tx.offer = s
			l.publish(s, offerOpen, e, 0)
			return stream.Advanced, nil
		}
	}
	return l.sendFragments(b, e)
}

// sendFragments copies the next fragments of b into the queue. It stops after one queue's worth even
// if the receiver keeps up, so that a long message does not starve the other requests.
func (l *link) sendFragments(b []byte, e stream.Envelope) (stream.Progress, error) {
	tx := &l.tx
	evenShare := (len(b) / fragmentsPerMessage) &^ (cacheLine - 1)
	preferred := max(evenShare, minFragment)
	limit := min(preferred, len(tx.ring)/minFragmentsPerRing)

	progress := stream.Blocked
	for range slotCount {
		remaining := len(b) - tx.copied
		largest := max(len(tx.contiguous()), maxInline) // that can start here; see canStart
		size := min(remaining, limit, largest)
		s := l.nextSlot(size)
		if s == nil {
			break
		}

		if err := safecopy.Copy(tx.fragment(s, size), b[tx.copied:]); err != nil {
			return progress, err
		}
		l.publish(s, isFragment, e, size)

		tx.copied += size
		if tx.copied == len(b) {
			tx.copied = 0
			tx.declined = false
			return stream.Done, nil
		}
		progress = stream.Advanced
	}
	return progress, nil
}

// Recv implements [stream.Link]. Like sendFragments, it stops after one queue's worth.
func (l *link) Recv(b []byte) (stream.Envelope, stream.Progress, error) {
	rx := &l.rx
	var e stream.Envelope
	progress := stream.Blocked

	// Check the peer before the queue. In the other order, the peer could send and close between
	// the two loads, and its last message would be lost.
	peerErr := l.peerErr()
	for range slotCount {
		s := &l.peer.slots[rx.slots%slotCount]
		if !s.isPublished(rx.slots + 1) {
			return e, progress, peerErr
		}

		// A faulty peer can change the slot at any time, so read each field once and check the copy.
		e = stream.Envelope{Seq: s.seq, Tag: s.tag, Len: int(s.total)}
		size := int(s.size)
		state := atomic.LoadUint32(&s.state)
		if e.Len > len(b) {
			return e, progress, fmt.Errorf("%w: got %d bytes (operation %d, tag %#x), receive buffer holds %d",
				transport.ErrTruncated, e.Len, e.Seq, e.Tag, len(b))
		}
		remaining := e.Len - rx.copied
		if size > remaining || !rx.canStart(size) {
			return e, progress, fmt.Errorf("%w: fragment of %d bytes at offset %d of a message of %d",
				transport.ErrProtocol, size, rx.copied, e.Len)
		}

		if state == offerOpen && peerErr == nil {
			return e, l.takeOffer(s, b[:e.Len]), nil
		}
		if state != isFragment {
			// The offer is withdrawn or its sender is gone. The slot is never consumed, and the
			// receive fails as soon as peerErr has the reason.
			return e, progress, peerErr
		}

		if err := safecopy.Copy(b[rx.copied:], rx.fragment(s, size)); err != nil {
			return e, progress, err
		}
		l.consume(size)

		rx.copied += size
		if rx.copied == e.Len {
			rx.copied = 0
			return e, stream.Done, nil
		}
		progress = stream.Advanced
	}
	return e, progress, nil
}

// TrySend implements [stream.Link]. It sends b as a single fragment or not at all. The caller
// guarantees that b is valid memory, so neither TrySend nor TryRecv needs safecopy.
func (l *link) TrySend(b []byte, seq uint32) bool {
	s := l.nextSlot(len(b))
	if s == nil || !l.tx.canStart(len(b)) || l.peerErr() != nil {
		return false
	}

	copy(l.tx.fragment(s, len(b)), b)
	l.publish(s, isFragment, stream.Envelope{Seq: seq, Len: len(b)}, len(b))
	return true
}

// TryRecv implements [stream.Link]. It receives only a message that consists of a single fragment,
// and leaves everything else to Recv, including errors.
func (l *link) TryRecv(b []byte, polls int) (n int, seq uint32, ok bool) {
	rx := &l.rx
	s := &l.peer.slots[rx.slots%slotCount]
	for !s.isPublished(rx.slots + 1) {
		polls--
		if polls <= 0 {
			return 0, 0, false
		}
	}

	n = int(s.size)
	seq = s.seq
	wholeMessage := atomic.LoadUint32(&s.state) == isFragment && n == int(s.total)
	if !wholeMessage || n > len(b) || !rx.canStart(n) {
		return 0, 0, false
	}

	copy(b, rx.fragment(s, n))
	l.consume(n)
	return n, seq, true
}
