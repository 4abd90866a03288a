package membership

import (
	"bytes"
	"compress/flate"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// record is one rank's input to an exchange. Its encoding is big-endian, with sizes in bytes:
//
//	idLength(1) id labelLength(1) label worldSize(4) value
type record struct {
	id, label string // see World.ID and World.Label
	worldSize int    // as configured on this rank
	value     []byte
}

func (r record) encode() []byte {
	b := []byte{byte(len(r.id))}
	b = append(b, r.id...)
	label := r.label[:min(len(r.label), 255)]
	b = append(append(b, byte(len(label))), label...)
	b = binary.BigEndian.AppendUint32(b, uint32(r.worldSize))
	return append(b, r.value...)
}

var errRecord = errors.New("malformed rendezvous record")

func decodeRecord(b []byte) (r record, err error) {
	for _, text := range []*string{&r.id, &r.label} {
		if len(b) == 0 || len(b) <= int(b[0]) {
			return r, errRecord
		}
		end := 1 + int(b[0])
		*text, b = string(b[1:end]), b[end:]
	}
	if len(b) < 4 {
		return r, errRecord
	}
	r.worldSize, r.value = int(binary.BigEndian.Uint32(b)), b[4:]
	return r, nil
}

// maxUnpacked limits the decompressed size of an exchange result, in bytes.
const maxUnpacked = 64 << 20

// pack concatenates length-prefixed values and compresses them.
func pack(values [][]byte) []byte {
	var b bytes.Buffer
	w, _ := flate.NewWriter(&b, flate.BestSpeed) // fails only for an invalid level
	for _, v := range values {                   // writing to memory cannot fail
		_, _ = w.Write(binary.AppendUvarint(nil, uint64(len(v))))
		_, _ = w.Write(v)
	}
	_ = w.Close()
	return b.Bytes()
}

// unpack is the inverse of pack.
func unpack(b []byte) (values [][]byte, err error) {
	all, err := io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(b)), maxUnpacked+1))
	if err != nil || len(all) > maxUnpacked {
		return nil, fmt.Errorf("%w: decompress %d bytes: %w", errRecord, len(b), err)
	}
	for len(all) > 0 {
		n, head := binary.Uvarint(all)
		if head <= 0 || n > uint64(len(all)-head) {
			return nil, fmt.Errorf("%w: truncated value", errRecord)
		}
		values = append(values, all[head:][:n:n])
		all = all[head+int(n):]
	}
	return values, nil
}
