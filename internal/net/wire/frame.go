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
)

const (
	// FrameSize is the length of an encoded Frame in bytes.
	FrameSize = 32
	// MaxPayload caps the payload of one frame in bytes.
	MaxPayload = 1 << 30

	frameMagic = 0x6f676e52 // "Rngo"
	flagAhead  = 1
)

// Frame is the header before each payload.
type Frame struct {
	Kind  FrameKind
	Ahead bool   // frames with an earlier Seq may follow; only for Data
	Job   uint64 // job ID; frames of other jobs are rejected
	Seq   uint32 // sequence number of the send request
	Tag   uint32 // tag of the send request
	Len   int    // payload bytes that follow, at most MaxPayload
}

// Put encodes f into b[:FrameSize].
func (f Frame) Put(b []byte) {
	_ = b[FrameSize-1]
	le := binary.LittleEndian
	le.PutUint32(b[0:], frameMagic)
	le.PutUint32(b[4:], Version|uint32(f.Kind)<<8) // the version, the kind, the flags and a reserved byte
	if f.Ahead {
		b[6] = flagAhead
	}
	le.PutUint64(b[8:], f.Job)
	le.PutUint32(b[16:], f.Seq)
	le.PutUint32(b[20:], f.Tag)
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

	f := Frame{Kind: FrameKind(b[5]), Job: le.Uint64(b[8:]), Seq: le.Uint32(b[16:]), Tag: le.Uint32(b[20:])}
	f.Ahead = f.Kind == Data && b[6] == flagAhead
	n := le.Uint32(b[24:])
	switch {
	case f.Kind < Data || f.Kind > Truncated:
		return Frame{}, fmt.Errorf("%w: unknown frame kind %d", ErrMalformed, f.Kind)
	case b[6] != 0 && !f.Ahead:
		return Frame{}, fmt.Errorf("%w: frame kind %d has the reserved flags %#x", ErrMalformed, f.Kind, b[6])
	case b[7] != 0 || le.Uint32(b[28:]) != 0:
		return Frame{}, fmt.Errorf("%w: reserved bytes of a frame are not zero", ErrMalformed)
	case f.Job != job:
		return Frame{}, fmt.Errorf("%w: frame has job ID %#x, want %#x", ErrMalformed, f.Job, job)
	case n > MaxPayload:
		return Frame{}, fmt.Errorf("%w: frame payload of %d bytes exceeds the limit of %d", ErrMalformed, n, MaxPayload)
	case f.Kind != Data && n != 0:
		return Frame{}, fmt.Errorf("%w: frame kind %d must not have a payload", ErrMalformed, f.Kind)
	}
	f.Len = int(n)
	return f, nil
}
