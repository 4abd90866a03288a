package bootstrap

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// A member is the record that a rank publishes to all other ranks during bootstrap.
type member struct {
	*membership.Member // from the membership record; not encoded

	WireVersion int                  // protocol version
	Settings    string               // see Connections.settings
	Machine     string               // see hostinfo.HostID
	Location    string               // such as "block=b1/rack=r7/node=n3"; "" if unknown
	UserLabel   string               // Config.Label
	CPUs        cpuReport            // see host.go
	HasGPU      bool                 // Config.Device is set
	Transports  []endpoint           // available transports in order of preference
	Profile     *calibration.Profile // set only for rank 0
	Unavailable []openFailure        // transports that failed to open
	Reported    string               // the lines of Config.reported

	Avoided membership.NetworkSet // see linkHistory
}

// An endpoint is a rank's address on one transport.
type endpoint struct {
	Name, Addr string
	Locality   string // equal for ranks that can share memory through this transport
	Affinity   string // an extension.Affinity in JSON, if the transport assigns NICs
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
func (m *member) machine() string { return m.Machine }

// decodeMembers decodes the records of all ranks, which have two parts each; see member.encode. If profile
// is not nil, it is used as rank 0's.
func decodeMembers(parts []string, profile *calibration.Profile) ([]member, error) {
	members := make([]member, len(parts)/2)
	decoded := map[string]*member{} // by common part
	for rank := range members {
		m := &members[rank]
		common, own := parts[2*rank], parts[2*rank+1]

		var err error
		if similar := decoded[common]; similar != nil {
			*m = *similar
		} else {
			err = m.decodeCommon(common)
			decoded[common] = m
		}
		if err == nil {
			err = m.decodeOwn(own)
		}
		if err != nil {
			return nil, fmt.Errorf("malformed member record from rank %d of the group: %w", rank, err)
		}
	}

	if err := resolveProfile(&members[0], profile); err != nil {
		return nil, err
	}
	return members, nil
}

// resolveProfile gives the record of rank 0 the known profile or, if that is nil, validates its own.
func resolveProfile(rank0 *member, known *calibration.Profile) error {
	if rank0.WireVersion != wire.Version {
		return nil // the profile was not decoded, and checkSettings reports the version
	}
	if known != nil {
		rank0.Profile = known
		return nil
	}

	if rank0.Profile == nil {
		return errors.New("member record from rank 0 of the group has no tuning profile")
	}
	if err := rank0.Profile.Validate(); err != nil {
		return fmt.Errorf("tuning profile from rank 0 of the group: %w", err)
	}
	return nil
}

// checkSettings returns an error for the first setting in which a rank differs from rank 0.
func checkSettings(members []member) error {
	for rank := 1; rank < len(members); rank++ {
		if d := compareSettings(&members[0], &members[rank]); d != nil {
			return fmt.Errorf("%w: %s: rank %d (%s) has %s, rank %d (%s) has %s", errs.ErrConfigMismatch, d.setting,
				members[0].LaunchRank, members[0].Label(), d.want, members[rank].LaunchRank, members[rank].Label(), d.got)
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

// encode serializes m as varints and length-prefixed strings. Every rank receives the records of all ranks, so
// the total work grows with the square of the group's size. To reduce it, a record has two parts. The part
// common is usually the same for all ranks of a host, and equal parts are transferred and decoded only once.
// The part own differs for each rank, and must be short.
func (m *member) encode() (common, own string) {
	return string(m.encodeCommon()), string(m.encodeOwn())
}

func (m *member) encodeCommon() []byte {
	profile, _ := json.Marshal(m.Profile) // cannot fail: strings and numbers only
	b := appendNumbers(nil, m.WireVersion, m.CPUs.Online, int(m.Avoided), len(m.Transports), len(m.Unavailable))
	b = appendStrings(b, m.Settings, m.Machine, m.Location, m.CPUs.Kernel, m.Reported, strconv.FormatBool(m.HasGPU), string(profile))

	for _, e := range m.Transports {
		b = appendStrings(b, e.Name, e.Affinity)
	}
	for _, f := range m.Unavailable {
		b = appendStrings(b, f.Transport, f.Cause, strconv.FormatBool(f.Absent))
	}
	return b
}

func (m *member) encodeOwn() []byte {
	b := appendStrings(nil, m.UserLabel) // a program may give each rank its own
	for _, e := range m.Transports {
		b = appendStrings(b, e.Addr, e.Locality) // an in-process locality differs between the ranks of a host
	}

	allowance := &m.CPUs.Allowance
	b = appendStrings(b, string(allowance.Mask), allowance.Group)
	b = appendNumbers(b, len(allowance.Quotas))
	for _, q := range allowance.Quotas {
		b = appendStrings(b, q.ID)
		b = appendNumbers(b, min(q.MilliCPUs, maxNumber))
	}
	return b
}

// maxNumber is the largest number in a record.
const maxNumber = math.MaxInt32

func appendNumbers(b []byte, values ...int) []byte {
	for _, n := range values {
		b = binary.AppendUvarint(b, uint64(n))
	}
	return b
}

func appendStrings(b []byte, values ...string) []byte {
	for _, s := range values {
		b = appendNumbers(b, len(s))
		b = append(b, s...)
	}
	return b
}

// decodeCommon is the inverse of encodeCommon. Of a record in another version of the protocol, it decodes
// only that version, which checkSettings then reports.
func (m *member) decodeCommon(part string) error {
	r := recordReader{rest: part}
	*m = member{WireVersion: r.number()}
	if m.WireVersion != wire.Version {
		return r.err()
	}

	m.CPUs.Online = r.number()
	m.Avoided = membership.NetworkSet(r.number())
	numTransports := r.number()
	numUnavailable := r.number()
	m.Settings = r.string()
	m.Machine = r.string()
	m.Location = r.string()
	m.CPUs.Kernel = r.string()
	m.Reported = r.string()
	m.HasGPU = r.string() == "true"
	profile := r.string()

	// The counts of a malformed record can be huge, so stop at its end.
	for i := 0; i < numTransports && !r.failed; i++ {
		m.Transports = append(m.Transports, r.endpoint())
	}
	for i := 0; i < numUnavailable && !r.failed; i++ {
		m.Unavailable = append(m.Unavailable, r.openFailure())
	}
	if r.failed {
		return r.err()
	}
	return json.Unmarshal([]byte(profile), &m.Profile)
}

// decodeOwn is the inverse of encodeOwn. m may be a copy of another rank's record with the same common part.
func (m *member) decodeOwn(part string) error {
	if m.WireVersion != wire.Version {
		return nil
	}

	r := recordReader{rest: part}
	m.UserLabel = r.string()
	m.Transports = slices.Clone(m.Transports)
	for i := range m.Transports {
		m.Transports[i].Addr = r.string()
		m.Transports[i].Locality = r.string()
	}
	m.CPUs.Allowance = r.allowance()
	return r.err()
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

func (r *recordReader) err() error {
	if r.failed {
		return errors.New("record is truncated")
	}
	return nil
}

func (r *recordReader) number() int {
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
	e.Affinity = r.string()
	return e
}

func (r *recordReader) allowance() hostinfo.Allowance {
	var a hostinfo.Allowance
	a.Mask = append(a.Mask, r.string()...)
	a.Group = r.string()
	numQuotas := r.number()
	for i := 0; i < numQuotas && !r.failed; i++ {
		var q hostinfo.Quota
		q.ID = r.string()
		q.MilliCPUs = r.number()
		a.Quotas = append(a.Quotas, q)
	}
	return a
}

func (r *recordReader) openFailure() openFailure {
	var f openFailure
	f.Transport = r.string()
	f.Cause = r.string()
	f.Absent = r.string() == "true"
	return f
}
