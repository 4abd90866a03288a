package shm

import (
	"fmt"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/sys/prefetch"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

const (
	// slotCount is the number of slots per direction.
	slotCount = 32
	// maxInline is the size in bytes of the largest fragment that is stored in its slot.
	maxInline = 232
	// A message is split into about fragmentsPerMessage fragments of at least minFragment bytes, so
	// that the receiver copies one while the sender copies the next.
	fragmentsPerMessage = 8
	minFragment         = 8 << 10
	cacheLine           = 64
)

// A slot describes one fragment of a message, or an offer of the whole message. The receiver polls
// the slot itself, so the smallest messages take a single transfer between caches.
type slot struct {
	number   uint32 // position in the queue, counting from 1; stored last
	state    uint32 // isFragment, or the state of an offer
	seq, tag uint32
	total    uint32 // bytes in the message
	size     uint32 // bytes in the fragment; above maxInline, they are the next bytes of the ring
	data     [maxInline]byte
}

// prefetch loads the second cache line of s, so that it arrives together with the first instead of
// after it. The compiler does not remove an atomic load.
func (s *slot) prefetch() { atomic.LoadUint64(wordOf(s.data[cacheLine:])) }

// Values of slot.state. Both ends leave offerOpen with a compare-and-swap.
const (
	isFragment     = iota
	offerOpen      // the receiver may read the send buffer
	offerTaken     // the receiver has copied the message
	offerDeclined  // the sender must send the message in fragments
	offerWithdrawn // the send has failed, and anything read from its buffer is invalid
)

// A position counts the slots and ring bytes that have passed through a queue, modulo 2³².
type position struct{ slots, bytes uint32 }

func (p position) pack() uint64 { return uint64(p.slots)<<32 | uint64(p.bytes) }

func unpack(v uint64) position { return position{uint32(v >> 32), uint32(v)} }

// after returns the position that follows a slot with a fragment of the given size.
func (p position) after(size int) position {
	if p.slots++; size > maxInline {
		p.bytes += uint32(size+cacheLine-1) &^ (cacheLine - 1)
	}
	return p
}

// A cursor is one end's private state of a queue.
type cursor struct {
	position
	ring   []byte
	copied int // bytes of the current message
}

// contiguous returns the ring from the current position to its end.
func (c *cursor) contiguous() []byte { return c.ring[c.bytes&uint32(len(c.ring)-1):] }

// holds reports whether a fragment of the given size can start at the current position.
func (c *cursor) holds(size int) bool { return size <= maxInline || size <= len(c.contiguous()) }

// fragment returns the memory of the fragment in s, the current slot.
func (c *cursor) fragment(s *slot, size int) []byte {
	if size <= maxInline {
		return s.data[:size]
	}
	return c.contiguous()[:size]
}

type sender struct {
	cursor
	consumed position // the receiver's position when it was last read
	offer    *slot    // the offer of the current message, until it is answered
	declined bool     // the receiver has declined the current message's offer
}

func (s *sender) fits(size int) bool {
	end := s.after(size)
	return end.slots-s.consumed.slots <= slotCount && end.bytes-s.consumed.bytes <= uint32(len(s.ring))
}

// nextSlot returns the slot for a fragment of the given size, or nil if the queue is full.
func (l *link) nextSlot(size int) *slot {
	if !l.tx.fits(size) {
		l.tx.consumed = unpack(atomic.LoadUint64(&l.peer.consumed))
		if !l.tx.fits(size) {
			return nil
		}
	}
	return &l.self.slots[l.tx.slots%slotCount]
}

// publish passes s, the slot from nextSlot, to the receiver.
func (l *link) publish(s *slot, state uint32, e stream.Envelope, size int) {
	l.tx.position = l.tx.after(size)
	s.state, s.seq, s.tag, s.total, s.size = state, e.Seq, e.Tag, uint32(e.Len), uint32(size)
	atomic.StoreUint32(&s.number, l.tx.slots)
	l.wakePeer(wakeForRecv)
	prefetch.Write(l.self.slots[(l.tx.slots+1)%slotCount].data[:2*cacheLine]) // the receiver polls the one before
}

// consume returns the current slot and its fragment to the sender.
func (l *link) consume(size int) {
	l.rx.position = l.rx.after(size)
	atomic.StoreUint64(&l.self.consumed, l.rx.pack())
	l.wakePeer(wakeForSend)
}

func (l *link) Send(b []byte, seq, tag uint32) (stream.Progress, error) {
	tx, e := &l.tx, stream.Envelope{Seq: seq, Tag: tag, Len: len(b)}
	err := l.peerErr() // first, because the peer may take the offer and then close
	if tx.offer != nil {
		switch atomic.LoadUint32(&tx.offer.state) {
		case offerTaken:
			tx.offer = nil
			return stream.Done, nil
		case offerDeclined:
			tx.offer, tx.declined = nil, true
		}
	}
	if err != nil || tx.offer != nil {
		return stream.Blocked, err
	}
	if len(b) >= minOffer && tx.copied == 0 && !tx.declined {
		s := l.nextSlot(0)
		if s == nil {
			return stream.Blocked, nil
		}
		if o, ok := l.makeOffer(b); ok {
			*offerOf(s), tx.offer = o, s
			l.publish(s, offerOpen, e, 0)
			return stream.Advanced, nil
		}
	}
	return l.sendFragments(b, e)
}

// sendFragments copies up to one queue's worth of b.
func (l *link) sendFragments(b []byte, e stream.Envelope) (progress stream.Progress, err error) {
	tx := &l.tx
	limit := min(max(len(b)/fragmentsPerMessage&^(cacheLine-1), minFragment), len(tx.ring)/4)
	for range slotCount {
		size := min(len(b)-tx.copied, limit, max(len(tx.contiguous()), maxInline))
		s := l.nextSlot(size)
		if s == nil {
			break
		}
		if err := safecopy.Copy(tx.fragment(s, size), b[tx.copied:]); err != nil {
			return progress, err
		}
		l.publish(s, isFragment, e, size)
		if tx.copied += size; tx.copied == len(b) {
			tx.copied, tx.declined = 0, false
			return stream.Done, nil
		}
		progress = stream.Advanced
	}
	return progress, nil
}

func (l *link) Recv(b []byte) (e stream.Envelope, progress stream.Progress, err error) {
	rx := &l.rx
	peerErr := l.peerErr() // first, because the peer may send and then close
	for range slotCount {
		s := &l.peer.slots[rx.slots%slotCount]
		s.prefetch()
		if atomic.LoadUint32(&s.number) != rx.slots+1 {
			return e, progress, peerErr
		}
		e = stream.Envelope{Seq: s.seq, Tag: s.tag, Len: int(s.total)}
		size := int(s.size)
		switch state := atomic.LoadUint32(&s.state); {
		case e.Len > len(b):
			return e, progress, fmt.Errorf("%w: got %d bytes (operation %d, tag %#x), receive buffer holds %d",
				transport.ErrTruncated, e.Len, e.Seq, e.Tag, len(b))
		case size > e.Len-rx.copied || !rx.holds(size):
			return e, progress, fmt.Errorf("%w: fragment of %d bytes at offset %d of a message of %d",
				transport.ErrProtocol, size, rx.copied, e.Len)
		case state == offerOpen && peerErr == nil:
			return e, l.takeOffer(s, b[:e.Len]), nil
		case state != isFragment: // the peer has closed or is about to
			return e, progress, peerErr
		}
		if err := safecopy.Copy(b[rx.copied:], rx.fragment(s, size)); err != nil {
			return e, progress, err
		}
		l.consume(size)
		if rx.copied += size; rx.copied == e.Len {
			rx.copied = 0
			return e, stream.Done, nil
		}
		progress = stream.Advanced
	}
	return e, progress, nil
}

func (l *link) TrySend(b []byte, seq uint32) bool {
	s := l.nextSlot(len(b))
	if s == nil || !l.tx.holds(len(b)) || l.peerErr() != nil {
		return false
	}
	copy(l.tx.fragment(s, len(b)), b)
	l.publish(s, isFragment, stream.Envelope{Seq: seq, Len: len(b)}, len(b))
	return true
}

func (l *link) TryRecv(b []byte, polls int) (n int, seq uint32, ok bool) {
	rx := &l.rx
	s := &l.peer.slots[rx.slots%slotCount]
	for s.prefetch(); atomic.LoadUint32(&s.number) != rx.slots+1; s.prefetch() {
		if polls--; polls <= 0 {
			return 0, 0, false
		}
	}
	n, seq = int(s.size), s.seq
	if atomic.LoadUint32(&s.state) != isFragment || n != int(s.total) || n > len(b) || !rx.holds(n) {
		return 0, 0, false
	}
	copy(b, rx.fragment(s, n))
	l.consume(n)
	return n, seq, true
}
