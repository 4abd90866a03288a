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
const protocol = "ringo store v2"

// op is the frame type. In the list below, "→" introduces the response to a request.
type op byte

const (
	opHello        op = 1 + iota // first frame in each direction; value is a hello
	opPut                        // key, value → opOK with the stored value
	opPutEphemeral               // like opPut
	opRelease                    // key → opOK
	opGet                        // key → opOK with the value, once it exists
	opCollect                    // prefix, count(4) → opMore..., opOK with packed values
	opCancel                     // cancels the opGet or opCollect with this ID
	opPing                       // → opOK
	opAppend                     // log, value → opOK with the entry's index(4)
	opOnDisconnect               // log, value → opOK
	opList                       // prefix → opOK with packed keys
	opHeartbeat                  // server's lag(4) in ms; echoed by the client
	opClose                      // graceful close by the client
	opTimeout                    // the client disconnects after a heartbeat timeout
	opOK                         // final response to the request with this ID
	opMore                       // fragment of a response
	opFail                       // the request exceeded a size limit; value is the error
	opInUse                      // replaces opHello for a probe or another job's client
	opClosed                     // graceful close by the server
	opDrop                       // the server drops this client; value is the reason
	opAbort                      // the server aborts; value is the reason
	opEnd
)

// frame is one message in either direction. Its encoding is big-endian, with sizes in bytes:
//
//	id(4) op(1) reserved(1) keyLength(2) valueLength(4) key value
type frame struct {
	id    uint32
	op    op
	key   string
	value []byte
}

const headerSize = 12

// errFrame indicates a protocol violation.
var errFrame = errors.New("malformed frame")

// writeFrame writes f, which must be within the size limits. It writes large values in parts and
// calls progress between them.
func writeFrame(w *bufio.Writer, f frame, progress func()) error {
	w.Write(f.appendHeader(w.AvailableBuffer())) // bufio.Writer errors are sticky
	w.WriteString(f.key)
	rest := f.value
	for ; len(rest) > partSize; rest = rest[partSize:] {
		if _, err := w.Write(rest[:partSize]); err != nil {
			return err
		}
		progress()
	}
	_, err := w.Write(rest)
	return err
}

// partSize is the number of bytes written between progress callbacks.
const partSize = 64 << 10

// bytes returns the wire encoding of f.
func (f frame) bytes() []byte {
	return append(append(f.appendHeader(nil), f.key...), f.value...)
}

func (f frame) appendHeader(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, f.id)
	b = append(b, byte(f.op), 0)
	b = binary.BigEndian.AppendUint16(b, uint16(len(f.key)))
	return binary.BigEndian.AppendUint32(b, uint32(len(f.value)))
}

// header is a validated frame header. key and value are lengths in bytes.
type header struct {
	id         uint32
	op         op
	key, value int
}

// firstRead is the largest initial allocation for a frame body, in bytes.
const firstRead = 4 << 10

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
	return header{id: binary.BigEndian.Uint32(b[0:]), op: op(b[4]), key: int(key), value: int(value)}, nil
}

// readBody reads the key and value, calling progress between reads. The buffer grows as data
// arrives, so a peer cannot force a large allocation with a header alone.
func (h header) readBody(r io.Reader, progress func()) (frame, error) {
	size := h.key + h.value
	body := make([]byte, min(size, firstRead))
	for have := 0; ; {
		if _, err := io.ReadFull(r, body[have:]); err != nil {
			return frame{}, fmt.Errorf("truncated frame: %w", err)
		}
		if len(body) == size {
			break
		}
		progress()
		have = len(body)
		more := make([]byte, min(size, 2*have))
		copy(more, body)
		body = more
	}
	return frame{id: h.id, op: h.op, key: string(body[:h.key]), value: body[h.key:]}, nil
}

// packKeys encodes an opList response as a sequence of length(2) and key. It returns ErrTooLarge if
// the result exceeds MaxValue.
func packKeys(keys []string) ([]byte, error) {
	var b []byte
	for _, key := range keys {
		b = binary.BigEndian.AppendUint16(b, uint16(len(key)))
		b = append(b, key...)
	}
	if len(b) > MaxValue {
		return nil, fmt.Errorf("%w: list of %d keys has %d bytes, want at most %d; use a longer prefix",
			ErrTooLarge, len(keys), len(b), MaxValue)
	}
	return b, nil
}

// unpackKeys is the inverse of packKeys.
func unpackKeys(b []byte) ([]string, error) {
	keys := []string{}
	for len(b) > 0 {
		if len(b) < 2 {
			return nil, fmt.Errorf("%w: truncated key list", errFrame)
		}
		n := int(binary.BigEndian.Uint16(b))
		b = b[2:]
		if n == 0 || n > MaxKey || n > len(b) {
			return nil, fmt.Errorf("%w: invalid key length %d with %d bytes remaining", errFrame, n, len(b))
		}
		keys = append(keys, string(b[:n]))
		b = b[n:]
	}
	return keys, nil
}
