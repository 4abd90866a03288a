package wire

import (
	"encoding/binary"
	"fmt"
)

// FrameKind is the type of a frame.
type FrameKind uint8

const (
	// Data carries a message's payload.
	Data FrameKind = 1
	// Bye announces a graceful close.
	Bye FrameKind = 2
	// Truncated notifies the sender that its message exceeded the receive buffer.
	Truncated FrameKind = 3
	// Divided takes the place of a Data frame whose payload follows in Piece frames.
	Divided FrameKind = 4
	// Piece carries a part of the payload of a Divided frame, on any socket of the connection.
	Piece FrameKind = 5
)

const (
	// FrameSize is the length of an encoded Frame in bytes.
	FrameSize = 32
	// MaxPayload caps the payload of one frame in bytes.
	MaxPayload = 1 << 30
	// MaxSockets is the largest number of sockets of a connection.
	MaxSockets = 16

	frameMagic = 0x6f676e52 // "Rngo"
	flagAhead  = 1
)

// Frame is the header before each payload. A field is zero in the kinds that its comment does not name.
type Frame struct {
	Kind FrameKind
	Job  uint64 // job ID; frames of other jobs are rejected
	Len  int    // Data and Piece: payload bytes that follow; Divided: those of all its pieces; at most MaxPayload

	// Data and Divided:
	Seq, Tag uint32 // those of the send request
	Ahead    bool   // frames with an earlier Seq may follow
	Sockets  int    // if not 0, asks the dialer to bring the connection to this many sockets

	// Piece:
	Message uint32 // the number of Data and Divided frames that precede its Divided frame, modulo 2^32
	Offset  int    // of the piece in the payload
}

// StartsMessage reports whether f is a Data or a Divided frame.
func (f *Frame) StartsMessage() bool { return f.Kind == Data || f.Kind == Divided }

// PayloadLen returns the number of bytes between the header and the next one.
func (f *Frame) PayloadLen() int {
	if f.Kind == Divided {
		return 0
	}
	return f.Len
}

// Put encodes f into b[:FrameSize].
func (f Frame) Put(b []byte) {
	_ = b[FrameSize-1]
	le := binary.LittleEndian
	le.PutUint32(b[0:], frameMagic)
	b[4] = Version
	b[5] = byte(f.Kind)
	b[6] = 0
	if f.Ahead {
		b[6] = flagAhead
	}
	b[7] = byte(f.Sockets)
	le.PutUint64(b[8:], f.Job)

	if f.Kind == Piece {
		le.PutUint32(b[16:], f.Message)
		le.PutUint32(b[20:], uint32(f.Offset))
	} else {
		le.PutUint32(b[16:], f.Seq)
		le.PutUint32(b[20:], f.Tag)
	}
	le.PutUint32(b[24:], uint32(f.Len))
	le.PutUint32(b[28:], 0) // reserved
}

// ParseFrame decodes b[:FrameSize]. It rejects frames whose job ID is not job.
func ParseFrame(b []byte, job uint64) (Frame, error) {
	_ = b[FrameSize-1]
	le := binary.LittleEndian
	if m := le.Uint32(b); m != frameMagic {
		return Frame{}, fmt.Errorf("%w: frame magic %#x, want %#x", ErrMalformed, m, uint32(frameMagic))
	}
	if b[4] != Version {
		return Frame{}, fmt.Errorf("%w: frame has protocol version %d, want %d", ErrMalformed, b[4], Version)
	}

	f := Frame{Kind: FrameKind(b[5]), Job: le.Uint64(b[8:]), Sockets: int(b[7])}
	f.Ahead = f.StartsMessage() && b[6] == flagAhead
	first, second, n := le.Uint32(b[16:]), le.Uint32(b[20:]), le.Uint32(b[24:])
	switch {
	case f.Kind < Data || f.Kind > Piece:
		return Frame{}, fmt.Errorf("%w: unknown frame kind %d", ErrMalformed, f.Kind)
	case b[6] != 0 && !f.Ahead:
		return Frame{}, fmt.Errorf("%w: frame kind %d has the reserved flags %#x", ErrMalformed, f.Kind, b[6])
	case (f.Sockets != 0 && !f.StartsMessage()) || le.Uint32(b[28:]) != 0:
		return Frame{}, fmt.Errorf("%w: reserved bytes of a frame are not zero", ErrMalformed)
	case f.Sockets > MaxSockets:
		return Frame{}, fmt.Errorf("%w: frame asks for %d sockets, want at most %d", ErrMalformed, f.Sockets, MaxSockets)
	case f.Job != job:
		return Frame{}, fmt.Errorf("%w: frame has job ID %#x, want %#x", ErrMalformed, f.Job, job)
	case n > MaxPayload:
		return Frame{}, fmt.Errorf("%w: frame payload of %d bytes exceeds the limit of %d", ErrMalformed, n, MaxPayload)
	case (f.Kind == Bye || f.Kind == Truncated) && n != 0:
		return Frame{}, fmt.Errorf("%w: frame kind %d must not have a payload", ErrMalformed, f.Kind)
	case f.Kind == Piece && (n == 0 || second > MaxPayload-n):
		return Frame{}, fmt.Errorf("%w: piece of %d bytes at offset %d", ErrMalformed, n, second)
	}

	f.Len = int(n)
	if f.Kind == Piece {
		f.Message = first
		f.Offset = int(second)
	} else {
		f.Seq = first
		f.Tag = second
	}
	return f, nil
}
