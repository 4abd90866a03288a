package tuner

import (
	"fmt"
)

// ProfileVersion is the version of a Profile's JSON form.
const ProfileVersion = 1

// A Link holds the costs of one kind of connection.
type Link struct {
	// LatencyNS is the one-way latency of a small message in nanoseconds.
	LatencyNS int64 `json:"latency_ns"`
	// MessageNS is the fixed CPU time per message at each end, in nanoseconds.
	MessageNS int64 `json:"message_ns"`
	// PSPerByte is the inverse bandwidth in picoseconds per byte.
	PSPerByte int64 `json:"ps_per_byte"`
}

// inRange reports whether l's values are within the limits of a Profile.
func (l Link) inRange() bool {
	return within(l.LatencyNS, maxNS) && within(l.MessageNS, maxNS) && within(l.PSPerByte, maxPS)
}

func within(value, limit int64) bool { return value >= 0 && value <= limit }

// A Profile is a cost model.
type Profile struct {
	Version int    `json:"version"`
	Name    string `json:"name"` // "default", or the host that was measured
	// Cores, if not zero, is the number of CPUs to assume for every host instead of the actual one.
	Cores int `json:"cores,omitempty"`
	// Shared describes shared memory, Loopback messages within a host, and Network messages between
	// hosts.
	Shared   Link `json:"shared"`
	Loopback Link `json:"loopback"`
	Network  Link `json:"network"`
	// ReducePSPerByte is the time to reduce two buffers, in picoseconds per byte.
	ReducePSPerByte int64 `json:"reduce_ps_per_byte"`
}

// rackLatencyNS is the latency within a rack, nearly all of which arises in the two hosts.
const rackLatencyNS = 15_000

// Default returns the profile of a typical server with a 10 Gbit/s network. The intra-host values were measured
// on a two-core virtual machine. If any profile has the same Network as this one, the tuner concludes that the
// network has not been measured, and relies on [Path] instead.
func Default() *Profile {
	return &Profile{
		Version:         ProfileVersion,
		Name:            "default",
		Shared:          Link{LatencyNS: 150, MessageNS: 50, PSPerByte: 40},
		Loopback:        Link{LatencyNS: 1500, MessageNS: 1200, PSPerByte: 100},
		Network:         Link{LatencyNS: rackLatencyNS, MessageNS: 2500, PSPerByte: 850},
		ReducePSPerByte: 40,
	}
}

// Upper limits of a Profile's values, which keep estimates for realistic sizes from overflowing.
const (
	maxNS    = 1e12
	maxPS    = 1e5
	maxCores = 1 << 16
)

// Validate returns an error if p has the wrong version or a value is out of range.
func (p *Profile) Validate() error {
	if p.Version != ProfileVersion {
		return fmt.Errorf("tuner: profile %q has version %d, want %d; run arbench tune again", p.Name, p.Version, ProfileVersion)
	}
	if p.Cores < 0 || p.Cores > maxCores {
		return fmt.Errorf("tuner: profile %q has %d cores, want 0 to %d", p.Name, p.Cores, maxCores)
	}

	links := []struct {
		name string
		Link
	}{
		{"shared", p.Shared},
		{"loopback", p.Loopback},
		{"network", p.Network},
	}
	for _, l := range links {
		if !l.inRange() {
			return fmt.Errorf("tuner: profile %q: %s link is %+v, want 0 to %g ns and 0 to %g ps per byte",
				p.Name, l.name, l.Link, maxNS, maxPS)
		}
	}

	if !within(p.ReducePSPerByte, maxPS) {
		return fmt.Errorf("tuner: profile %q: reduce_ps_per_byte is %d, want 0 to %g", p.Name, p.ReducePSPerByte, maxPS)
	}
	return nil
}

// Depth returns the number of sub-chunks to keep in flight per connection in q's group. A depth of 4
// absorbs brief delays of a rank. If a host has more ranks than CPUs, a depth of 2 is faster because it
// causes fewer cache misses.
func (p *Profile) Depth(q *Query) int {
	if ranks, cpus := p.busiestHost(q); ranks > cpus {
		return 2
	}
	return 4
}

// busiestHost returns the ranks and CPUs of the host with the most ranks per CPU, or 1 and 1 if no host
// has more ranks than CPUs.
func (p *Profile) busiestHost(q *Query) (ranks, cpus int64) {
	hosts := q.Hosts
	if len(hosts) <= 1 {
		hosts = []int{q.Ranks}
	}

	ranks, cpus = 1, 1
	for i, hostRanks := range hosts {
		hostCPUs := p.Cores
		if hostCPUs == 0 && i < len(q.CPUs) {
			hostCPUs = q.CPUs[i]
		}
		if hostCPUs > 0 && int64(hostRanks)*cpus > ranks*int64(hostCPUs) {
			ranks, cpus = int64(hostRanks), int64(hostCPUs)
		}
	}
	return ranks, cpus
}
