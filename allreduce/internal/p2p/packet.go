package p2p

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/ringo-ccl/ringo/internal/engine/ipc"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/reduce"
)

const (
	// MaxBuffered is the length in bytes of the longest message whose send does not wait for the peer.
	// Such a message travels in the same transport request as its header.
	MaxBuffered = 4 << 10
	// MaxTag is the largest tag.
	MaxTag = math.MaxInt32

	headerSize    = extension.LaneHeaderSize
	maxPacketSize = headerSize + MaxBuffered

	// messageOverhead is the charge for an eager message in addition to its length. It stands for the
	// memory that describes a stored message, and keeps empty messages from being free.
	messageOverhead = 256
	// maxInlineCharge is the credit below which a sender may have to hold back an inline message.
	maxInlineCharge = MaxBuffered + messageOverhead
	// maxWithAnnouncement is the length of the longest message whose announcement carries all of its data, without
	// using credit. Storing that much data takes no more memory than storing the announcement itself, and saves
	// the receive a round trip.
	maxWithAnnouncement = messageOverhead
	// maxBurst is the most data in one data packet. Other packets can pass between two of them.
	maxBurst = 4 << 20
)

// A Protocol is the way in which a message travels.
type Protocol string

// The protocols; see the package comment.
const (
	Eager      Protocol = "eager"
	Rendezvous Protocol = "rendezvous"
)

// Explain returns the protocol for a message of n bytes, and the reason for it. It assumes that there is
// credit, and that it has not grown.
func (e *Engine) Explain(n int) (Protocol, string) {
	l := newLimits(e.cfg.Size, e.cfg.BandwidthDelay)
	reason := fmt.Sprintf("with %d ranks, messages of up to %d bytes are eager", e.cfg.Size, l.eager)
	if l.extra > 0 {
		reason += fmt.Sprintf(", or up to %d in a stream between hosts", l.eager+l.extra/2)
	}

	if n <= l.eager {
		return Eager, reason
	}
	return Rendezvous, reason
}

type packetKind uint8

const (
	statusPacket    packetKind = iota // only credit and flags
	messagePacket                     // a whole message
	announcePacket                    // a message whose send waits for the match
	clearPacket                       // a receive has matched an announced message
	dataPacket                        // the next bytes of the oldest cleared message that is incomplete
	referencePacket                   // like a data packet, but the bytes are in the sender's GPU memory
	copiedPacket                      // the bytes of the latest reference have been copied
	refusedPacket                     // they cannot be copied, and have to follow in data packets
)

type packetFlags uint8

const (
	// flagStarved says that a receive is waiting while stored messages hold nearly all the credit. It asks the
	// peer to announce the messages for which it has no credit, instead of waiting for more. The request holds
	// until the next packet.
	flagStarved packetFlags = 1 << iota
	// flagClosing means that the sender of the packet will receive no more messages.
	flagClosing
	// flagEnd marks the last packet in its direction.
	flagEnd
	// flagPeerAccess, in a clear packet, allows references to the data of the message.
	flagPeerAccess
	// flagReceivesAhead hints that several receives wait, so that announcements would be cleared together.
	flagReceivesAhead
)

// A header starts each packet. docs/internals/wire.md has its encoding.
type header struct {
	kind  packetKind
	flags packetFlags
	// matched is the charge of all messages from the peer that receives have matched, modulo 2³².
	matched uint32
	// extra is the number of bytes by which the peer's credit limit exceeds its initial value.
	extra int
	// length is the number of bytes of data in the packet. Those of a message of up to MaxBuffered bytes
	// are appended to the header, and on a lane, those of a message packet of up to extension.MaxLanePayload bytes may be.
	// Others follow in transport requests of their own, called fragments.
	length int

	// These describe the message of a message or announce packet.
	tag      int
	datatype reduce.Type
	size     int // in bytes; in a reference packet, those that it locates

	// number identifies the message of a clear packet. Each direction counts its messages from 1.
	number uint64
}

// charge returns the credit that a message or announce packet uses up.
func (h *header) charge() int {
	switch {
	case h.kind == messagePacket:
		return h.length + messageOverhead
	case h.size <= maxWithAnnouncement:
		return 0
	}
	return h.length
}

// put encodes h into b[:headerSize].
func (h *header) put(b []byte) {
	_ = b[headerSize-1]
	sizeOrNumber := uint64(h.size)
	if h.kind == clearPacket {
		sizeOrNumber = h.number
	}

	le := binary.LittleEndian
	le.PutUint32(b[0:], uint32(h.kind)|uint32(h.flags)<<8|uint32(h.extra)/extraUnit<<16)
	le.PutUint32(b[4:], h.matched)
	le.PutUint32(b[8:], uint32(h.length))
	le.PutUint32(b[12:], uint32(h.tag))
	le.PutUint64(b[16:], uint64(h.datatype))
	le.PutUint64(b[24:], sizeOrNumber)
}

// putPlainHeader is like put for a status packet or a message packet of size bytes, without flags or extra credit.
func putPlainHeader(b *[headerSize]byte, kind packetKind, matched uint32, tag int, datatype reduce.Type, size int) {
	le := binary.LittleEndian
	le.PutUint64(b[0:], uint64(kind)|uint64(matched)<<32)
	le.PutUint64(b[8:], uint64(size)|uint64(tag)<<32)
	le.PutUint64(b[16:], uint64(datatype))
	le.PutUint64(b[24:], uint64(size))
}

// parsePlainMessage is like parse, but accepts only the header of a message packet without flags or extra credit. It leaves
// s.Source unset.
func parsePlainMessage(b *[headerSize]byte) (s Status, matched uint32, ok bool) {
	le := binary.LittleEndian
	first, length, tag := le.Uint64(b[0:]), le.Uint32(b[8:]), le.Uint32(b[12:])
	s = Status{Tag: int(tag), Type: reduce.Type(le.Uint64(b[16:])), Bytes: int(length)}
	ok = uint32(first) == uint32(messagePacket) && length <= maxUnmatchedData && tag <= MaxTag && le.Uint64(b[24:]) == uint64(length)
	return s, uint32(first >> 32), ok
}

// parse decodes the header at the start of b into a zero h, and checks everything that does not depend on
// earlier packets.
func (h *header) parse(b []byte) error {
	if len(b) < headerSize {
		return fmt.Errorf("packet has %d bytes, want at least %d", len(b), headerSize)
	}

	le := binary.LittleEndian
	extra := int(le.Uint16(b[2:])) * extraUnit
	length := le.Uint32(b[8:])
	tag := le.Uint32(b[12:])
	sizeOrNumber := le.Uint64(b[24:])
	if extra > maxExtra || length > maxUnmatchedData || tag > MaxTag || sizeOrNumber > math.MaxInt {
		return errors.New("packet has a credit limit, length, tag or size that is out of range")
	}

	h.kind = packetKind(b[0])
	h.flags = packetFlags(b[1])
	h.matched = le.Uint32(b[4:])
	h.extra = extra
	h.length = int(length)
	h.tag = int(tag)
	h.datatype = reduce.Type(le.Uint64(b[16:]))
	if h.kind == clearPacket {
		h.number = sizeOrNumber
	} else {
		h.size = int(sizeOrNumber)
	}

	if !h.consistent() {
		return fmt.Errorf("packet of kind %d has %d bytes of a message of %d", h.kind, h.length, h.size)
	}
	return nil
}

// consistent reports whether the kind of h exists and allows its length.
func (h *header) consistent() bool {
	switch h.kind {
	case statusPacket, clearPacket, copiedPacket, refusedPacket:
		return h.length == 0
	case referencePacket:
		return h.length == 0 && h.size > 0
	case messagePacket:
		return h.length == h.size
	case announcePacket:
		if h.size <= maxWithAnnouncement {
			return h.length == h.size
		}
		// It has neither the whole message, nor a part of an inline one.
		return h.length == 0 || (h.length < h.size && h.size > MaxBuffered)
	default:
		return h.kind == dataPacket
	}
}

// A reference follows the header of a reference packet. docs/internals/wire.md has its encoding.
type reference struct {
	area ipc.Export // begins with the sender's test pattern
	data ipc.Export // a registered buffer, or area
	off  int        // in data
}

const (
	exportSize    = 8 + reduce.MaxHandleSize
	referenceSize = 8 + 2*exportSize
)

// put encodes r into b, which has referenceSize zero bytes.
func (r *reference) put(b []byte) {
	le := binary.LittleEndian
	le.PutUint64(b, uint64(r.off))
	for i, export := range [...]*ipc.Export{&r.area, &r.data} {
		field := b[8+i*exportSize:][:exportSize]
		le.PutUint32(field[0:], uint32(export.ID.Number))
		le.PutUint32(field[4:], uint32(len(export.Handle)))
		copy(field[8:], export.Handle)
	}
}

// parse decodes the referenceSize bytes of b, which are from local rank owner. The handles point into b.
func (r *reference) parse(b []byte, owner int) error {
	le := binary.LittleEndian
	off := le.Uint64(b)
	if off > math.MaxInt {
		return errors.New("reference has an offset that is out of range")
	}
	r.off = int(off)

	for i, export := range [...]*ipc.Export{&r.area, &r.data} {
		field := b[8+i*exportSize:][:exportSize]
		number := le.Uint32(field[0:])
		length := le.Uint32(field[4:])
		if number >= ipc.MaxExports || length > reduce.MaxHandleSize {
			return errors.New("reference has an export number or handle length that is out of range")
		}
		export.ID = ipc.ID{Owner: owner, Number: int(number)}
		export.Handle = field[8:][:length]
	}
	return nil
}
