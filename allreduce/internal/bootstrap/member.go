package bootstrap

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
)

// A member is the record that a rank publishes to all other ranks during bootstrap.
type member struct {
	*membership.Member // from the membership record; not encoded

	WireVersion int                  // protocol version
	Settings    string               // see Mesh.settings
	Machine     string               // equal for ranks that can share memory; "" if unknown
	Location    string               // such as "block=b1/rack=r7/node=n3"; "" if unknown
	CPUs        cpuReport            // see host.go
	HasGPU      bool                 // Config.Device is set
	Transports  []endpoint           // available transports in order of preference
	Profile     *calibration.Profile // set only for rank 0
	Unavailable []openFailure        // transports that failed to open
	Reported    string               // the lines of Config.reported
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

// hasNetworkTransport reports whether the rank has a transport that can reach other hosts.
func (m *member) hasNetworkTransport() bool {
	return slices.ContainsFunc(m.Transports, func(e endpoint) bool { return e.Locality == "" })
}

// machine returns a key that is equal for ranks on the same host.
func (m *member) machine() string {
	if m.Machine != "" {
		return m.Machine
	}
	return m.Host
}

// decodeMembers decodes the records of all ranks. If profile is not nil, it is used as rank 0's.
func decodeMembers(records []string, profile *calibration.Profile) ([]member, error) {
	members := make([]member, len(records))
	for rank, record := range records {
		if err := members[rank].decode(record); err != nil {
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
		if d := compareSettings(&members[0], &members[rank]); d != nil {
			return fmt.Errorf("%w: %s: rank 0 (%s) has %s, rank %d (%s) has %s",
				errs.ErrConfigMismatch, d.setting, members[0].Label(), d.want, rank, members[rank].Label(), d.got)
		}
	}
	return nil
}

// A difference is a setting and its values on two ranks.
type difference struct{ setting, want, got string }

// compareSettings returns the first setting of reference that has another value in other, or nil.
func compareSettings(reference, other *member) *difference {
	if reference.WireVersion != other.WireVersion {
		return &difference{setting: "protocol version", want: strconv.Itoa(reference.WireVersion), got: strconv.Itoa(other.WireVersion)}
	}
	if setting, want, got, differ := membership.CompareSettings(reference.Settings, other.Settings); differ {
		return &difference{setting: setting, want: want, got: got}
	}
	return nil
}

// encode serializes m as varints and length-prefixed strings. Every rank decodes the records of all
// ranks, so the format must be cheap to parse.
func (m *member) encode() []byte {
	profile, _ := json.Marshal(m.Profile) // cannot fail: strings and numbers only
	b := appendStrings(nil, m.Settings, m.Machine, m.Location, string(profile), m.CPUs.Kernel, m.CPUs.Allowance)
	b = binary.AppendUvarint(b, uint64(m.CPUs.Online))
	b = binary.AppendUvarint(b, uint64(m.WireVersion))
	b = binary.AppendUvarint(b, uint64(len(m.Transports)))
	b = binary.AppendUvarint(b, uint64(len(m.Unavailable)))

	for _, e := range m.Transports {
		b = appendStrings(b, e.Name, e.Addr, e.Locality, e.Affinity)
	}
	for _, f := range m.Unavailable {
		b = appendStrings(b, f.Transport, f.Cause, strconv.FormatBool(f.Absent))
	}
	return appendStrings(b, strconv.FormatBool(m.HasGPU), m.Reported)
}

func appendStrings(b []byte, values ...string) []byte {
	for _, s := range values {
		b = binary.AppendUvarint(b, uint64(len(s)))
		b = append(b, s...)
	}
	return b
}

// decode is the inverse of encode.
func (m *member) decode(record string) error {
	r := recordReader{rest: record}
	*m = member{}
	m.Settings = r.string()
	m.Machine = r.string()
	m.Location = r.string()
	profile := r.string()
	m.CPUs.Kernel = r.string()
	m.CPUs.Allowance = r.string()
	m.CPUs.Online = r.number()
	m.WireVersion = r.number()
	numTransports := r.number()
	numUnavailable := r.number()

	// The counts of a malformed record can be huge, so stop at its end.
	for i := 0; i < numTransports && !r.failed; i++ {
		m.Transports = append(m.Transports, r.endpoint())
	}
	for i := 0; i < numUnavailable && !r.failed; i++ {
		m.Unavailable = append(m.Unavailable, r.openFailure())
	}
	if m.WireVersion == wire.Version { // otherwise these fields may be missing, and checkSettings says why
		m.HasGPU = r.string() == "true"
		m.Reported = r.string()
	}
	if r.failed {
		return errors.New("record is truncated")
	}

	if profile == "null" { // as on all ranks but one, which makes it worth skipping the parser
		return nil
	}
	return json.Unmarshal([]byte(profile), &m.Profile)
}

// A recordReader reads the output of member.encode. After a failure, its methods return zero values.
type recordReader struct {
	rest   string // results are substrings of it, to avoid allocations
	failed bool   // the record is truncated or malformed
}

func (r *recordReader) fail() {
	r.failed = true
	r.rest = ""
}

func (r *recordReader) number() int {
	const maxNumber = 1 << 31
	head := r.rest[:min(len(r.rest), binary.MaxVarintLen64)]
	n, size := binary.Uvarint([]byte(head))
	if size <= 0 || n > maxNumber {
		r.fail()
		return 0
	}
	r.rest = r.rest[size:]
	return int(n)
}

func (r *recordReader) string() string {
	n := r.number()
	if n > len(r.rest) {
		r.fail()
		return ""
	}
	s := r.rest[:n]
	r.rest = r.rest[n:]
	return s
}

func (r *recordReader) endpoint() endpoint {
	var e endpoint
	e.Name = r.string()
	e.Addr = r.string()
	e.Locality = r.string()
	e.Affinity = r.string()
	return e
}

func (r *recordReader) openFailure() openFailure {
	var f openFailure
	f.Transport = r.string()
	f.Cause = r.string()
	f.Absent = r.string() == "true"
	return f
}
