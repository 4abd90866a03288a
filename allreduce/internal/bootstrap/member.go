package bootstrap

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
)

// A member is the record that a rank publishes to all other ranks during bootstrap.
type member struct {
	*membership.Member // from the membership record; not encoded

	WireVersion int                  // protocol version
	Settings    string               // see Mesh.settings
	Machine     string               // equal for ranks that can share memory; "" if unknown
	Location    string               // such as "block=b1/rack=r7/node=n3"; "" if unknown
	Transports  []endpoint           // available transports in order of preference
	Profile     *calibration.Profile // set only for rank 0
	Unavailable []openFailure        // transports that failed to open
}

// An endpoint is a rank's address on one transport.
type endpoint struct {
	Name, Addr string
	Locality   string // equal for ranks that can share memory through this transport
	Affinity   string // a transport.Affinity in JSON, if the transport assigns NICs
}

// endpoint returns the rank's endpoint on the named transport, or the zero value.
func (m *member) endpoint(name string) endpoint {
	for _, e := range m.Transports {
		if e.Name == name {
			return e
		}
	}
	return endpoint{}
}

// failure returns why the named transport did not open on the rank, if it failed.
func (m *member) failure(name string) (openFailure, bool) {
	for _, f := range m.Unavailable {
		if f.Transport == name {
			return f, true
		}
	}
	return openFailure{}, false
}

// machine returns a key that is equal for ranks on the same host.
func (m *member) machine() string {
	if m.Machine != "" {
		return m.Machine
	}
	return m.Host
}

// decodeMembers decodes the records of all ranks. If profile is not nil, it is used as rank 0's.
func decodeMembers(raw []string, profile *calibration.Profile) ([]member, error) {
	members := make([]member, len(raw))
	for rank, b := range raw {
		if err := members[rank].decode(b); err != nil {
			return nil, fmt.Errorf("malformed member record from rank %d: %w", rank, err)
		}
	}
	if profile != nil {
		members[0].Profile = profile
		return members, nil
	}
	if members[0].Profile == nil {
		return nil, errors.New("member record from rank 0 has no tuning profile")
	}
	if err := members[0].Profile.Validate(); err != nil {
		return nil, fmt.Errorf("tuning profile from rank 0: %w", err)
	}
	return members, nil
}

// checkSettings returns an error for the first setting in which a rank differs from rank 0.
func checkSettings(members []member) error {
	for rank := 1; rank < len(members); rank++ {
		if a, b := members[0].WireVersion, members[rank].WireVersion; a != b {
			return settingMismatch("protocol version", rank, fmt.Sprint(a), fmt.Sprint(b), members)
		}
		if members[0].Settings == members[rank].Settings {
			continue
		}
		theirs := strings.Split(members[rank].Settings, "\n")
		for i, s := range strings.Split(members[0].Settings, "\n") {
			name, value, _ := strings.Cut(s, "=")
			if i >= len(theirs) {
				return settingMismatch(name, rank, value, "no value", members)
			}
			if _, other, _ := strings.Cut(theirs[i], "="); other != value {
				return settingMismatch(name, rank, value, other, members)
			}
		}
	}
	return nil
}

func settingMismatch(field string, rank int, a, b string, members []member) error {
	return fmt.Errorf("%w: %s: rank 0 (%s) has %s, rank %d (%s) has %s",
		errs.ErrConfigMismatch, field, members[0].Label(), a, rank, members[rank].Label(), b)
}

// encode serializes m as varints and length-prefixed strings. Every rank decodes the records of all
// ranks, so the format must be cheap to parse.
func (m *member) encode() []byte {
	profile, _ := json.Marshal(m.Profile) // cannot fail: strings and numbers only
	b := appendStrings(nil, m.Settings, m.Machine, m.Location, string(profile))
	for _, n := range []int{m.WireVersion, len(m.Transports), len(m.Unavailable)} {
		b = binary.AppendUvarint(b, uint64(n))
	}
	for _, e := range m.Transports {
		b = appendStrings(b, e.Name, e.Addr, e.Locality, e.Affinity)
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
func (m *member) decode(s string) error {
	r := recordReader{rest: s}
	*m = member{Settings: r.string(), Machine: r.string(), Location: r.string()}
	profile := r.string()
	m.WireVersion = r.number()
	transports, failures := r.number(), r.number()
	for range transports {
		m.Transports = append(m.Transports, endpoint{r.string(), r.string(), r.string(), r.string()})
		if r.failed {
			break
		}
	}
	for range failures {
		m.Unavailable = append(m.Unavailable, openFailure{r.string(), r.string(), r.string() == "true"})
		if r.failed {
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
	rest   string // results are substrings of it, to avoid allocations
	failed bool   // the record is truncated or malformed
}

func (r *recordReader) number() int {
	n, size := binary.Uvarint([]byte(r.rest[:min(len(r.rest), binary.MaxVarintLen64)]))
	if size <= 0 || n > 1<<31 {
		r.failed, r.rest = true, ""
		return 0
	}
	r.rest = r.rest[size:]
	return int(n)
}

func (r *recordReader) string() string {
	n := r.number()
	if n > len(r.rest) {
		r.failed, r.rest = true, ""
		return ""
	}
	s := r.rest[:n]
	r.rest = r.rest[n:]
	return s
}
