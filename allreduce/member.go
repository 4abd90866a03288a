package allreduce

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/ringo-ccl/ringo/internal/membership"
	"github.com/ringo-ccl/ringo/internal/tuner"
	"github.com/ringo-ccl/ringo/internal/wire"
)

// member is what a rank tells all others when it joins.
type member struct {
	Process     string         // its World's ID
	LaunchRank  int            // the rank as which it was started
	WireVersion int            // protocol version
	Settings    string         // what must be the same: lines of "name=value"
	Host        string         // its name
	Machine     string         // the same for ranks that could share memory, if a transport knows
	PID         int            //
	Location    string         // in the cluster, as in "block=b1/rack=r7/node=n3"; "" if nothing says it
	Transports  []endpoint     // that work here, best first
	Profile     *tuner.Profile // rank 0's cost model
	Unavailable []openFailure  // transports that did not open, and why
}

// endpoint is a transport that works for a rank.
type endpoint struct {
	Name, Addr string
	Locality   string // the same for ranks that can share memory over it
}

// endpoint is what the rank offers of the transport of that name.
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

func (m *member) label() string { return fmt.Sprintf("%s, pid %d", m.Host, m.PID) }

// machine is what ranks of one machine have in common.
func (m *member) machine() string {
	if m.Machine != "" {
		return m.Machine
	}
	return m.Host
}

func newMember(c *Config, w *membership.World, launchRank int) member {
	host, _ := os.Hostname()
	m := member{Process: w.ID(), LaunchRank: launchRank, WireVersion: wire.Version, Settings: c.settings(), Host: cmp.Or(host, "unknown host"), PID: os.Getpid(), Location: c.location}
	if c.Rank == 0 {
		m.Profile = c.Tuning.Profile
	}
	return m
}

// decodeMembers reads what all ranks say. profile is the one that they have in common already, or nil.
func decodeMembers(raw [][]byte, profile *tuner.Profile) ([]member, error) {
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

// checkSettings finds the first setting in which a rank differs from rank 0.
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
	return fmt.Errorf("%w: %s: rank 0 (%s) has %s, rank %d (%s) has %s", ErrConfigMismatch, field, members[0].label(), a, rank, members[rank].label(), b)
}
