package rdzv

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// protocol identifies the store protocol in the handshake. Increment the version whenever the frame
// format changes.
const protocol = "ringo store v5"

// op is the frame type. docs/internals/wire.md specifies the fields and responses of each.
type op byte

const (
	opHello op = 1 + iota

	// The parts of a transaction. opPut + OpKind encodes an Op. The server also uses opPut and
	// opDelete for the entries of a response.
	opPut
	opDelete
	opDeletePrefix
	opCond

	// Requests. The server also answers opRenew with opRenew.
	opCommit
	opGet
	opList
	opWatch
	opCancel
	opGrant
	opRenew
	opRevoke
	opPing
	opClose

	// Sent only by the server.
	opOK
	opSnapshot
	opTooLarge
	opExpired
	opInUse
	opClosed
	opDrop
	opNeedsJob
	opNotSaved

	// The handover of an embedded store; see handover.go.
	opVacancy
	opVolunteer
	opAdopted
	opMoved

	opEnd // the first invalid value
)

// txnApplied is the number in the response to opCommit if the conditions held.
const txnApplied = 1

// frame is one message in either direction. Its encoding is big-endian, with sizes in bytes:
//
//	id(4) op(1) reserved(1) keyLength(2) valueLength(4) number(8) lease(8) key value
type frame struct {
	id     uint32 // pairs a response with its request; 0 if the frame belongs to none
	op     op
	number int64 // a revision, a TTL or the result of a transaction
	lease  LeaseID
	key    string
	value  []byte
}

const (
	headerSize = 28
	// firstRead is the largest initial allocation for a frame body, in bytes.
	firstRead = 4 << 10
	// partSize is the maximum number of bytes read between progress callbacks.
	partSize = 64 << 10
	// bufferSize is the size of the buffers for responses on both sides, in bytes.
	bufferSize = 16 << 10
)

// errFrame indicates a protocol violation.
var errFrame = errors.New("malformed frame")

// isEntry reports whether f, which is from the server, is an entry of a response that continues.
func (f frame) isEntry() bool {
	return f.op == opPut || f.op == opDelete
}

// bytes returns the wire encoding of f.
func (f frame) bytes() []byte { return f.appendTo(nil) }

func (f frame) appendTo(b []byte) []byte {
	b = f.appendHeader(b)
	b = append(b, f.key...)
	return append(b, f.value...)
}

func (f frame) appendHeader(b []byte) []byte {
	const reserved = 0
	b = binary.BigEndian.AppendUint32(b, f.id)
	b = append(b, byte(f.op), reserved)
	b = binary.BigEndian.AppendUint16(b, uint16(len(f.key)))
	b = binary.BigEndian.AppendUint32(b, uint32(len(f.value)))
	b = binary.BigEndian.AppendUint64(b, uint64(f.number))
	return binary.BigEndian.AppendUint64(b, uint64(f.lease))
}

// writeFrame writes f, which must be within the size limits. Flush reports any error.
func writeFrame(w *bufio.Writer, f frame) {
	w.Write(f.appendHeader(w.AvailableBuffer()))
	w.WriteString(f.key)
	w.Write(f.value)
}

// readFrame reads one frame. It returns an unwrapped io.EOF only at a frame boundary.
func readFrame(r io.Reader) (frame, error) {
	h, err := readHeader(r)
	if err != nil {
		return frame{}, err
	}
	return h.readBody(r, ignoreProgress)
}

// header is a validated frame header.
type header struct {
	fields      frame // without key and value
	keyLength   int
	valueLength int
}

// readHeader reads and validates a frame header.
func readHeader(r io.Reader) (header, error) {
	var b [headerSize]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return header{}, err
	}

	f := frame{
		id:     binary.BigEndian.Uint32(b[0:]),
		op:     op(b[4]),
		number: int64(binary.BigEndian.Uint64(b[12:])),
		lease:  LeaseID(binary.BigEndian.Uint64(b[20:])),
	}
	reserved := b[5]
	keyLength := binary.BigEndian.Uint16(b[6:])
	valueLength := binary.BigEndian.Uint32(b[8:])

	switch {
	case f.op == 0 || f.op >= opEnd:
		return header{}, fmt.Errorf("%w: unknown op %d", errFrame, f.op)
	case reserved != 0:
		return header{}, fmt.Errorf("%w: reserved byte is %d", errFrame, reserved)
	case keyLength > MaxKey:
		return header{}, fmt.Errorf("%w: key of %d bytes, want at most %d", errFrame, keyLength, MaxKey)
	case valueLength > MaxValue:
		return header{}, fmt.Errorf("%w: value of %d bytes, want at most %d", errFrame, valueLength, MaxValue)
	}
	return header{fields: f, keyLength: int(keyLength), valueLength: int(valueLength)}, nil
}

func (h header) bodySize() int { return h.keyLength + h.valueLength }

// readBody reads the key and value, calling progress between reads. The buffer grows as data
// arrives, so a peer cannot force a large allocation with a header alone.
func (h header) readBody(r io.Reader, progress func()) (frame, error) {
	size := h.bodySize()
	body := []byte{}
	for len(body) < size {
		have := len(body)
		if have > 0 {
			progress()
		}
		if have == cap(body) {
			doubled := max(firstRead, 2*have)
			grown := make([]byte, 0, min(doubled, size))
			body = append(grown, body...)
		}

		end := min(have+partSize, cap(body))
		body = body[:end]
		if _, err := io.ReadFull(r, body[have:]); err != nil {
			return frame{}, fmt.Errorf("truncated frame: %w", err)
		}
	}

	f := h.fields
	f.key = string(body[:h.keyLength])
	f.value = body[h.keyLength:]
	return f, nil
}

func ignoreProgress() {}
