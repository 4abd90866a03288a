package shm

import (
	"encoding/binary"
	"fmt"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// Each direction of a pipe is a queue of small entries, with a ring buffer for longer data; see package
// lane. A message is copied in one or more fragments, each of which takes an entry. A fragment is inline if
// it fits in its entry, and staged if it lies in the ring. Alternatively, one entry holds an offer, which tells
// the receiver where to read the send buffer; see offer_linux.go. The two header words of an entry describe the
// message, and the entry's kind determines the rest:
//
//	Header[0]   | seq (32 bits)    | tag (32)               |
//	Header[1]   | length (32 bits) | kind (8) | inline (8)  |
//
//	            0                 32       36     40                  104
//	inlineEntry | inline bytes                                          |
//	stagedEntry | inline bytes    | offset | size |    the other bytes of the fragment are in the ring
//	offerEntry  | offer           |
type entryKind uint8

const (
	inlineEntry entryKind = iota
	stagedEntry
	offerEntry
)

const (
	// maxPrefix is the most bytes that a staged fragment can have inline, in addition to its bytes in the ring.
	// With that limit, its entry still fits in one cache line.
	maxPrefix = lane.ShortInline - 8

	// A message is split into about fragmentsPerMessage fragments of at least minFragment bytes, so
	// that the receiver copies one while the sender copies the next. For the same reason, no fragment
	// exceeds 1/minFragmentsPerRing of the ring.
	fragmentsPerMessage = 8
	minFragment         = 16 << 10
	minFragmentsPerRing = 4
	// minPipelinedRing is the size in bytes of the shortest ring that keeps both ends busy.
	minPipelinedRing = minFragmentsPerRing * minFragment
	// fragmentsPerCall is the most fragments that one call of Send or Recv copies, so that a long message
	// does not starve the other requests.
	fragmentsPerCall = 2 * minFragmentsPerRing
)

// sender is the private state of a queue's sending end. A message takes one of these paths:
//
//	         makeOffer succeeds              the receiver takes it
//	start  -------------------->  offered  ------------------------>  done
//	  |                              |                                 ^
//	  |                              | the receiver declines it        |
//	  |      otherwise               v        the last is published    |
//	  +------------------------>  fragments  --------------------------+
type sender struct {
	lane.Writer
	ring     *lane.Ring
	copied   int     // bytes of the current message
	offer    *uint32 // the state of the current message's offer, until it is answered
	declined bool    // the receiver has declined the current message's offer
}

// maxFragment returns the most bytes that a fragment may have in the ring.
func (tx *sender) maxFragment() int { return tx.ring.Size() / minFragmentsPerRing }

// publish passes s, the result of Next, to the receiver. The caller has written its data, and must call
// wakePeer before it returns.
func (tx *sender) publish(s *lane.Entry, e stream.Envelope, kind entryKind, inline int) {
	s.Header[0] = uint64(e.Seq) | uint64(e.Tag)<<32
	s.Header[1] = uint64(e.Len) | uint64(kind)<<32 | uint64(inline)<<40
	tx.Publish()
}

// putFragment publishes prefix and b as one fragment of the message e, and reports whether there was room.
// prefix has at most maxPrefix bytes, and b at most maxFragment. It has no effect if reading b faults.
func (p *pipe) putFragment(e stream.Envelope, prefix, b []byte) bool {
	tx := &p.tx
	s := tx.Next()
	if s == nil {
		return false
	}

	if size := len(prefix) + len(b); size <= lane.MaxInline {
		copy(s.Data[len(prefix):], b) // before the prefix, which lies in the cache line that the receiver polls
		copy(s.Data[:], prefix)
		tx.publish(s, e, inlineEntry, size)
		return true
	}

	offset, ok := tx.ring.Reserve(len(b))
	if !ok {
		return false
	}
	tx.ring.SetOversubscribed(p.t.Host().Oversubscribed()) // here, because the Host may be unknown when the pipe opens
	tx.ring.Fill(offset, b, 0)
	tx.ring.Hold(offset, 0)

	copy(s.Data[:], prefix)
	binary.NativeEndian.PutUint32(s.Data[maxPrefix:], uint32(offset))
	binary.NativeEndian.PutUint32(s.Data[maxPrefix+4:], uint32(len(b)))
	tx.publish(s, e, stagedEntry, len(prefix))
	return true
}

// Send implements [stream.Pipe]. Each call moves the message along the paths drawn at [sender].
func (p *pipe) Send(b []byte, seq, tag uint32) (stream.Progress, error) {
	tx := &p.tx
	e := stream.Envelope{Seq: seq, Tag: tag, Len: len(b)}

	// Check the peer before the offer. In the other order, the peer could take the offer and close
	// between the two loads, and a send that was delivered would fail.
	peerErr := p.peerErr()
	if tx.offer != nil {
		switch atomic.LoadUint32(tx.offer) {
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
	s := tx.Next()
	if s == nil || peerErr != nil {
		return stream.Blocked, peerErr
	}

	mayOffer := len(b) >= lane.MinMappedMessage && tx.copied == 0 && !tx.declined
	if mayOffer {
		if o, ok := p.makeOffer(b); ok {
			tx.offer = putOffer(s, o)
			tx.publish(s, e, offerEntry, 0)
			p.wakePeer(wakeForRecv)
			return stream.Advanced, nil
		}
	}

	progress := stream.Blocked
	err := safecopy.Do(func() { progress = p.sendFragments(b, e) })
	if progress != stream.Blocked {
		p.wakePeer(wakeForRecv)
	}
	return progress, err
}

// sendFragments copies the next fragments of b into the queue.
func (p *pipe) sendFragments(b []byte, e stream.Envelope) stream.Progress {
	tx := &p.tx
	evenShare := (len(b)/fragmentsPerMessage + lane.CacheLine - 1) &^ (lane.CacheLine - 1)
	limit := min(max(evenShare, minFragment), tx.maxFragment())

	progress := stream.Blocked
	for range fragmentsPerCall {
		size := min(len(b)-tx.copied, limit)
		if !p.putFragment(e, nil, b[tx.copied:][:size]) {
			break
		}

		tx.copied += size
		if tx.copied == len(b) {
			tx.copied = 0
			tx.declined = false
			return stream.Done
		}
		progress = stream.Advanced
	}
	return progress
}

// TrySend implements [stream.Pipe]. It sends a single fragment or nothing.
func (p *pipe) TrySend(header, payload []byte, seq uint32) (sent bool) {
	suitsOneFragment := len(header) <= maxPrefix && len(payload) <= p.tx.maxFragment() && len(payload) < lane.MinMappedMessage
	if !suitsOneFragment || p.peerErr() != nil {
		return false
	}

	e := stream.Envelope{Seq: seq, Len: len(header) + len(payload)}
	_ = safecopy.Do(func() { sent = p.putFragment(e, header, payload) }) // a posted send reports the fault
	if sent {
		p.wakePeer(wakeForRecv)
	}
	return sent
}

// receiver is the private state of a queue's receiving end.
type receiver struct {
	lane.Reader
	ring   []byte
	copied int // bytes of the current message
	posted int // the size in bytes of the buffer that waits for that message, or 0
}

// A fragment is a decoded entry. Its bytes are those of inline, followed by those of staged.
type fragment struct {
	stream.Envelope
	kind           entryKind
	inline, staged []byte
}

func (f *fragment) size() int { return len(f.inline) + len(f.staged) }

// copyTo copies the bytes of f to b, except for the first skip.
func (f *fragment) copyTo(b []byte, skip int) {
	if skip < len(f.inline) {
		b = b[copy(b, f.inline[skip:]):]
		skip = len(f.inline)
	}
	if len(f.staged) > 0 {
		lane.Copy(b, f.staged[skip-len(f.inline):])
	}
}

// decode stores the contents of s in a zero f, and reports whether they can continue the current message.
// A faulty peer can change the entry at any time, so decode reads each field once and checks the copy.
func (rx *receiver) decode(f *fragment, s *lane.Entry) bool {
	first, second := s.Header[0], s.Header[1]
	f.Seq = uint32(first)
	f.Tag = uint32(first >> 32)
	f.Len = int(uint32(second))
	f.kind = entryKind(second >> 32)

	inline := int(uint8(second >> 40))
	if inline > lane.MaxInline || f.kind > offerEntry {
		return false
	}
	f.inline = s.Data[:inline]

	if f.kind == stagedEntry {
		offset := uint64(binary.NativeEndian.Uint32(s.Data[maxPrefix:]))
		end := offset + uint64(binary.NativeEndian.Uint32(s.Data[maxPrefix+4:]))
		if end > uint64(len(rx.ring)) {
			return false
		}
		f.staged = rx.ring[offset:end]
	}
	return f.size() <= f.Len-rx.copied
}

// Recv implements [stream.Pipe].
func (p *pipe) Recv(b []byte) (stream.Envelope, stream.Progress, error) {
	e, progress, err := p.receiveFragments(b)

	p.rx.posted = len(b)
	if progress == stream.Done {
		p.rx.posted = 0
	}
	return e, progress, err
}

// receiveFragments copies the next fragments of the current message to b.
func (p *pipe) receiveFragments(b []byte) (e stream.Envelope, progress stream.Progress, err error) {
	rx := &p.rx

	// Check the peer before the queue. In the other order, the peer could send and close between
	// the two loads, and its last message would be lost.
	peerErr := p.peerErr()
	for range fragmentsPerCall {
		s := rx.Peek()
		if s == nil {
			return e, progress, peerErr
		}

		var f fragment
		valid := rx.decode(&f, s)
		e = f.Envelope
		switch {
		case e.Len > len(b):
			return e, progress, fmt.Errorf("%w: got %d bytes (operation %d, tag %#x), receive buffer holds %d",
				transport.ErrTruncated, e.Len, e.Seq, e.Tag, len(b))
		case !valid:
			return e, progress, fmt.Errorf("%w: invalid fragment at offset %d of a message of %d bytes",
				transport.ErrProtocol, rx.copied, e.Len)
		case f.kind == offerEntry && isOpen(s) && peerErr == nil:
			return e, p.takeOffer(s, b[:e.Len]), nil
		case f.kind == offerEntry:
			// The offer is withdrawn or its sender is gone. The entry is never consumed, and the
			// receive fails as soon as peerErr has the reason.
			return e, progress, peerErr
		}

		if err := p.takeFragment(&f, b[rx.copied:], 0); err != nil {
			return e, progress, err
		}
		rx.copied += f.size()
		if rx.copied == e.Len {
			rx.copied = 0
			return e, stream.Done, nil
		}
		progress = stream.Advanced
	}
	return e, progress, nil
}

// takeFragment copies f, the next fragment, to b like copyTo, and consumes it.
func (p *pipe) takeFragment(f *fragment, b []byte, skip int) error {
	if err := safecopy.Do(func() { f.copyTo(b, skip) }); err != nil {
		return err
	}
	p.consume()
	return nil
}

// consume returns the current entry and its fragment to the sender, which may overwrite them at once.
func (p *pipe) consume() {
	p.rx.Consume()
	p.wakePeer(wakeForSend)
}

// TryRecv implements [stream.Pipe]. It receives only a message that consists of a single fragment, and leaves
// everything else to Recv, including errors.
func (p *pipe) TryRecv(header []byte, placer extension.Placer, polls int) bool {
	s := p.rx.Poll(polls, true)
	if s == nil {
		return false
	}
	var f fragment
	wholeMessage := p.rx.decode(&f, s) && f.kind != offerEntry && f.size() == f.Len
	if !wholeMessage || f.Len < len(header) {
		return false
	}

	if copied := copy(header, f.inline); copied < len(header) {
		copy(header[copied:], f.staged)
	}
	n := f.Len - len(header)
	payload, ok := placer.Place(n, f.Seq)
	return ok && len(payload) == n && p.takeFragment(&f, payload, len(header)) == nil
}
