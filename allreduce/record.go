package allreduce

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"strconv"
)

// encode serializes m as varints and length-prefixed strings. Every rank decodes the records of all
// ranks, so the format must be cheap to parse.
func (m *member) encode() []byte {
	profile, _ := json.Marshal(m.Profile) // cannot fail: strings and numbers only
	b := appendStrings(nil, m.Process, m.Settings, m.Host, m.Machine, m.Location, string(profile))
	for _, n := range []int{m.LaunchRank, m.WireVersion, m.PID, len(m.Transports), len(m.Unavailable)} {
		b = binary.AppendUvarint(b, uint64(n))
	}
	for _, e := range m.Transports {
		b = appendStrings(b, e.Name, e.Addr, e.Locality)
	}
	for _, f := range m.Unavailable {
		b = appendStrings(b, f.Transport, f.Cause, strconv.FormatBool(f.Absent))
	}
	return b
}

func appendStrings(b []byte, values ...string) []byte {
	for _, s := range values {
		b = append(binary.AppendUvarint(b, uint64(len(s))), s...)
	}
	return b
}

// decode is the inverse of encode.
func (m *member) decode(b []byte) error {
	r := recordReader{rest: b, text: string(b)}
	*m = member{Process: r.string(), Settings: r.string(), Host: r.string(), Machine: r.string(), Location: r.string()}
	profile := r.string()
	m.LaunchRank, m.WireVersion, m.PID = r.number(), r.number(), r.number()
	transports, failures := r.number(), r.number()
	for range transports {
		m.Transports = append(m.Transports, endpoint{r.string(), r.string(), r.string()})
		if r.failed {
			break
		}
	}
	for range failures {
		if m.Unavailable = append(m.Unavailable, openFailure{r.string(), r.string(), r.string() == "true"}); r.failed {
			break
		}
	}
	switch {
	case r.failed:
		return errors.New("record is truncated")
	case profile == "null":
		return nil
	}
	return json.Unmarshal([]byte(profile), &m.Profile)
}

// A recordReader reads the output of appendStrings and binary.AppendUvarint.
type recordReader struct {
	rest   []byte
	text   string // the whole record; results are substrings of it, to avoid allocations
	failed bool   // the record is truncated or malformed
}

func (r *recordReader) number() int {
	n, size := binary.Uvarint(r.rest)
	if size <= 0 || n > 1<<31 {
		r.failed, r.rest = true, nil
		return 0
	}
	r.rest = r.rest[size:]
	return int(n)
}

func (r *recordReader) string() string {
	n := r.number()
	if n > len(r.rest) {
		r.failed, r.rest = true, nil
		return ""
	}
	off := len(r.text) - len(r.rest)
	r.rest = r.rest[n:]
	return r.text[off : off+n]
}
