package allreduce

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"strconv"
)

// encode is how a member tells all others about itself: texts and numbers, one after the other. Every
// rank reads those of all, so reading one has to take little time.
func (m *member) encode() []byte {
	profile, _ := json.Marshal(m.Profile) // cannot fail: strings and numbers only
	b := appendTexts(nil, m.Process, m.Settings, m.Host, m.Machine, m.Location, string(profile))
	for _, n := range []int{m.LaunchRank, m.Wire, m.PID, len(m.Transports), len(m.Unavailable)} {
		b = binary.AppendUvarint(b, uint64(n))
	}
	for _, o := range m.Transports {
		b = appendTexts(b, o.Name, o.Addr, o.Locality)
	}
	for _, f := range m.Unavailable {
		b = appendTexts(b, f.Transport, f.Cause, strconv.FormatBool(f.Absent))
	}
	return b
}

func appendTexts(b []byte, texts ...string) []byte {
	for _, s := range texts {
		b = append(binary.AppendUvarint(b, uint64(len(s))), s...)
	}
	return b
}

// decode is the inverse of encode.
func (m *member) decode(b []byte) error {
	r := recordReader{rest: b, text: string(b)}
	*m = member{Process: r.string(), Settings: r.string(), Host: r.string(), Machine: r.string(), Location: r.string()}
	profile := r.string()
	m.LaunchRank, m.Wire, m.PID = r.number(), r.number(), r.number()
	transports, gone := r.number(), r.number()
	for range transports {
		m.Transports = append(m.Transports, endpoint{r.string(), r.string(), r.string()})
		if r.bad {
			break
		}
	}
	for range gone {
		if m.Unavailable = append(m.Unavailable, openFailure{r.string(), r.string(), r.string() == "true"}); r.bad {
			break
		}
	}
	switch {
	case r.bad:
		return errors.New("it is cut short")
	case profile == "null":
		return nil
	}
	return json.Unmarshal([]byte(profile), &m.Profile)
}

// recordReader reads what appendTexts and binary.AppendUvarint wrote. Its strings are parts of text.
type recordReader struct {
	rest []byte
	text string
	bad  bool // something was missing
}

func (r *recordReader) number() int {
	n, size := binary.Uvarint(r.rest)
	if size <= 0 || n > 1<<31 {
		r.bad, r.rest = true, nil
		return 0
	}
	r.rest = r.rest[size:]
	return int(n)
}

func (r *recordReader) string() string {
	n := r.number()
	if n > len(r.rest) {
		r.bad, r.rest = true, nil
		return ""
	}
	at := len(r.text) - len(r.rest)
	r.rest = r.rest[n:]
	return r.text[at : at+n]
}
