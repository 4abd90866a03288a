package wire

import (
	"encoding/binary"
	"fmt"
)

// HelloSize is the length of an encoded Hello in bytes.
const HelloSize = 32

const helloMagic = 0x6c486e52 // "RnHl"

// flagNeedsReceipt is the only flag of a Hello.
const flagNeedsReceipt = 1

// Hello opens a data connection. The dialer sends it after mutual authentication, and the listener
// replies with a HelloStatus.
type Hello struct {
	Job       uint64
	WorldSize uint32
	From      uint32 // dialing rank
	To        uint32 // accepting rank
	Index     uint32 // distinguishes connections between the same two ranks
	// Slot is 0 for a new connection. Otherwise this socket joins the connection with that Index, as its socket
	// number Slot, which is below MaxSockets.
	Slot uint8

	// NeedsReceipt is set if the dialer's kernel does not report which data the peer has acknowledged. It asks
	// the listener to send a FIN as soon as it sees the dialer's FIN. That receipt tells the dialer that all its
	// data has arrived.
	NeedsReceipt bool
}

// HelloStatus is the listener's one-byte reply to a Hello.
type HelloStatus uint8

const (
	// Accepted means that the connection is established.
	Accepted HelloStatus = iota + 1
	// WrongWorldSize means that the two ranks disagree on the world size.
	WrongWorldSize
	// Duplicate means that the dialing rank is already connected with this index.
	Duplicate
	// ListenerClosed means that the target rank has stopped accepting connections.
	ListenerClosed
	// AcceptedNeedsReceipt is Accepted with the listener's equivalent of Hello.NeedsReceipt.
	AcceptedNeedsReceipt
	// NoMoreSockets means that the listener's rank adds no further socket to the connection.
	NoMoreSockets
)

func (s HelloStatus) String() string {
	switch s {
	case Accepted, AcceptedNeedsReceipt:
		return "accepted"
	case WrongWorldSize:
		return "world size mismatch"
	case Duplicate:
		return "duplicate connection"
	case ListenerClosed:
		return "listener is closed"
	case NoMoreSockets:
		return "no further socket is available"
	}
	return fmt.Sprintf("unknown status %d", uint8(s))
}

// Put encodes h into b[:HelloSize].
func (h Hello) Put(b []byte) {
	var flags uint8
	if h.NeedsReceipt {
		flags = flagNeedsReceipt
	}

	_ = b[HelloSize-1]
	le := binary.LittleEndian
	le.PutUint32(b[0:], helloMagic)
	le.PutUint16(b[4:], Version)
	b[6] = flags
	b[7] = h.Slot
	le.PutUint64(b[8:], h.Job)
	le.PutUint32(b[16:], h.WorldSize)
	le.PutUint32(b[20:], h.From)
	le.PutUint32(b[24:], h.To)
	le.PutUint32(b[28:], h.Index)
}

// ParseHello decodes b[:HelloSize].
func ParseHello(b []byte) (Hello, error) {
	_ = b[HelloSize-1]
	le := binary.LittleEndian
	if m := le.Uint32(b); m != helloMagic {
		return Hello{}, fmt.Errorf("%w: bad hello magic %#x", ErrMalformed, m)
	}
	if v := le.Uint16(b[4:]); v != Version {
		return Hello{}, fmt.Errorf("%w: hello has protocol version %d, want %d", ErrMalformed, v, Version)
	}
	flags := b[6]
	if flags&^flagNeedsReceipt != 0 {
		return Hello{}, fmt.Errorf("%w: hello has unknown flags %#x", ErrMalformed, flags)
	}

	h := Hello{
		Job:          le.Uint64(b[8:]),
		WorldSize:    le.Uint32(b[16:]),
		From:         le.Uint32(b[20:]),
		To:           le.Uint32(b[24:]),
		Index:        le.Uint32(b[28:]),
		Slot:         b[7],
		NeedsReceipt: flags == flagNeedsReceipt,
	}
	if h.Slot >= MaxSockets {
		return Hello{}, fmt.Errorf("%w: hello for socket %d, want less than %d", ErrMalformed, h.Slot, MaxSockets)
	}
	if h.From >= h.WorldSize || h.To >= h.WorldSize || h.From == h.To {
		return Hello{}, fmt.Errorf("%w: hello from rank %d to rank %d is invalid for world size %d", ErrMalformed, h.From, h.To, h.WorldSize)
	}
	return h, nil
}
