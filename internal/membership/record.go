package membership

import (
	"bytes"
	"compress/flate"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// record is what a rank brings to an exchange:
//
//	id length(1) id, who length(1) who, ranks(4), value
//
// in big-endian byte order.
type record struct {
	id, label string // of the process: for machines, and for people
	worldSize int    // as this rank counts them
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

var errRecord = errors.New("not what a rank brings")

func decodeRecord(b []byte) (r record, err error) {
	for _, text := range []*string{&r.id, &r.label} {
		if len(b) == 0 || len(b) <= int(b[0]) {
			return r, errRecord
		}
		*text, b = string(b[1:1+b[0]]), b[1+b[0]:]
	}
	if len(b) < 4 {
		return r, errRecord
	}
	r.worldSize, r.value = int(binary.BigEndian.Uint32(b)), b[4:]
	return r, nil
}

// maxUnpacked bounds what a packed value may say it holds.
const maxUnpacked = 64 << 20

// pack makes one value of many, which are much alike: their lengths and themselves, compressed.
func pack(values [][]byte) []byte {
	var b bytes.Buffer
	w, _ := flate.NewWriter(&b, flate.BestSpeed) // the level is one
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
		return nil, fmt.Errorf("%w: %d bytes that do not unpack: %w", errRecord, len(b), err)
	}
	for len(all) > 0 {
		n, head := binary.Uvarint(all)
		if head <= 0 || n > uint64(len(all)-head) {
			return nil, fmt.Errorf("%w: a value is cut short", errRecord)
		}
		values = append(values, all[head:][:n:n])
		all = all[head+int(n):]
	}
	return values, nil
}
