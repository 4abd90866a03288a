package rendezvous

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// protocol identifies the store protocol in the handshake. Increment the version whenever the frame
// format changes.
const protocol = "ringo store v3"

// op is the frame type. docs/WIRE.md specifies the fields and responses of each.
type op byte

const (
	opHello op = 1 + iota
	opPut      // opPut + OpKind encodes an Op
	opDelete
	opDeletePrefix
	opCond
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
	opOK
	opSnapshot
	opTooLarge
	opExpired
	opInUse
	opClosed
	opDrop
	opEnd
)

// frame is one message in either direction. Its encoding is big-endian, with sizes in bytes:
//
//	id(4) op(1) reserved(1) keyLength(2) valueLength(4) number(8) lease(8) key value
type frame struct {
	id     uint32
	op     op
	number int64 // a revision, a TTL or the result of a transaction
	lease  LeaseID
	key    string
	value  []byte
}

const headerSize = 28

// errFrame indicates a protocol violation.
var errFrame = errors.New("malformed frame")

// writeFrame writes f, which must be within the size limits. Flush reports any error.
func writeFrame(w *bufio.Writer, f frame) {
	w.Write(f.appendHeader(w.AvailableBuffer()))
	w.WriteString(f.key)
	w.Write(f.value)
}

// bytes returns the wire encoding of f.
func (f frame) bytes() []byte { return f.appendTo(nil) }

func (f frame) appendTo(b []byte) []byte {
	return append(append(f.appendHeader(b), f.key...), f.value...)
}

func (f frame) appendHeader(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, f.id)
	b = append(b, byte(f.op), 0)
	b = binary.BigEndian.AppendUint16(b, uint16(len(f.key)))
	b = binary.BigEndian.AppendUint32(b, uint32(len(f.value)))
	b = binary.BigEndian.AppendUint64(b, uint64(f.number))
	return binary.BigEndian.AppendUint64(b, uint64(f.lease))
}

// header is a validated frame header. key and value are lengths in bytes.
type header struct {
	fields     frame // without key and value
	key, value int
}

// firstRead is the largest initial allocation for a frame body, in bytes.
const firstRead = 4 << 10

// partSize is the maximum number of bytes read between progress callbacks.
const partSize = 64 << 10

// readFrame reads one frame. It returns an unwrapped io.EOF only at a frame boundary.
func readFrame(r io.Reader) (frame, error) {
	h, err := readHeader(r)
	if err != nil {
		return frame{}, err
	}
	return h.readBody(r, func() {})
}

// readHeader reads and validates a frame header.
func readHeader(r io.Reader) (header, error) {
	var b [headerSize]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return header{}, err
	}
	key, value := binary.BigEndian.Uint16(b[6:]), binary.BigEndian.Uint32(b[8:])
	switch {
	case b[4] == 0 || op(b[4]) >= opEnd:
		return header{}, fmt.Errorf("%w: unknown op %d", errFrame, b[4])
	case b[5] != 0:
		return header{}, fmt.Errorf("%w: reserved byte is %d", errFrame, b[5])
	case key > MaxKey:
		return header{}, fmt.Errorf("%w: key of %d bytes, want at most %d", errFrame, key, MaxKey)
	case value > MaxValue:
		return header{}, fmt.Errorf("%w: value of %d bytes, want at most %d", errFrame, value, MaxValue)
	}
	f := frame{id: binary.BigEndian.Uint32(b[0:]), op: op(b[4])}
	f.number, f.lease = int64(binary.BigEndian.Uint64(b[12:])), LeaseID(binary.BigEndian.Uint64(b[20:]))
	return header{f, int(key), int(value)}, nil
}

// readBody reads the key and value, calling progress between reads. The buffer grows as data
// arrives, so a peer cannot force a large allocation with a header alone.
func (h header) readBody(r io.Reader, progress func()) (frame, error) {
	size := h.key + h.value
	body := []byte{}
	for have := 0; have < size; have = len(body) {
		if have > 0 {
			progress()
		}
		if have == cap(body) {
			body = append(make([]byte, 0, min(size, max(firstRead, 2*have))), body...)
		}
		body = body[:min(cap(body), have+partSize)]
		if _, err := io.ReadFull(r, body[have:]); err != nil {
			return frame{}, fmt.Errorf("truncated frame: %w", err)
		}
	}
	f := h.fields
	f.key, f.value = string(body[:h.key]), body[h.key:]
	return f, nil
}
