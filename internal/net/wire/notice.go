package wire

import (
	"encoding/binary"
	"fmt"
	"io"
)

// MaxNotice is the largest length in bytes of a notice, which is a request or a response of the control channel.
const MaxNotice = 64 << 10

// AppendNotice appends the encoding of notice, which must not exceed MaxNotice, to b.
func AppendNotice(b, notice []byte) []byte {
	b = binary.LittleEndian.AppendUint32(b, uint32(len(notice)))
	return append(b, notice...)
}

// ReadNotice reads one notice from r.
func ReadNotice(r io.Reader) ([]byte, error) {
	var header [4]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return nil, err
	}
	length := binary.LittleEndian.Uint32(header[:])
	if length > MaxNotice {
		return nil, fmt.Errorf("%w: notice has %d bytes, want at most %d", ErrMalformed, length, MaxNotice)
	}

	notice := make([]byte, length)
	if _, err := io.ReadFull(r, notice); err != nil {
		return nil, err
	}
	return notice, nil
}
