package tuner

import (
	"encoding/json"
	"fmt"
	"runtime"

	"github.com/ringo-ccl/ringo/placement"
)

// ProfileVersion is the version of a Profile's JSON form.
const ProfileVersion = 1

// Link is what it costs to use one kind of connection.
type Link struct {
	// LatencyNS is the time in nanoseconds from a rank's decision to send a few
	// bytes to their arrival at a rank that waits for them.
	LatencyNS int64 `json:"latency_ns"`
	// MessageNS is how long in nanoseconds a processor is busy with a message, at
	// each end, beside its bytes.
	MessageNS int64 `json:"message_ns"`
	// PSPerByte is the time in picoseconds that each byte of a long message adds.
	PSPerByte int64 `json:"ps_per_byte"`
}

// Profile is a cost model.
type Profile struct {
	Version int    `json:"version"`
	Name    string `json:"name"` // where it comes from: "default", or the host that was measured
	// Cores is how many processors the ranks of one host share.
	Cores int `json:"cores"`
	// Shared is memory that ranks share, Loopback messages within a host, Network
	// messages between hosts.
	Shared   Link `json:"shared"`
	Loopback Link `json:"loopback"`
	Network  Link `json:"network"`
	// ReducePSPerByte is the time in picoseconds to add a byte of one buffer to
	// another.
	ReducePSPerByte int64 `json:"reduce_ps_per_byte"`
	// Overlap is the share of an AllReduce, from 0 to 1, that ran while the ranks computed.
	Overlap float64 `json:"overlap,omitempty"`
	// Topology is the cluster that was measured: what messages cost at each of its levels, and where its hosts are. Nil:
	// all hosts are joined by Network. Placement hints and simulations are made with the same figures.
	Topology *placement.Topology `json:"topology,omitempty"`
}

// bottleneck is a card or an uplink on the way between hosts.
type bottleneck struct {
	ranks     int64 // that share it: of the largest domain below it
	exits     int64 // how many of them come before one on the other side, in rank order
	psPerByte int64
	rounds    int64 // in which ranks that double their distance have partners beyond it
	nic       bool
}

// network is what the messages between ranks on these nodes of the topology pass, and the link that they see. nodes is nil if they are
// not in it; then a host's card is all there is, which local ranks share.
func (p *Profile) network(q *Query, hosts, local int64) (Link, []bottleneck) {
	link, assumed := p.Network, []bottleneck{{ranks: local, exits: 1, rounds: rounds(hosts), psPerByte: p.Network.PSPerByte, nic: true}}
	nodes := q.Nodes
	if p.Topology == nil || nodes == nil {
		// Assume that an unmeasured uplink is as fast as one NIC. If it is faster, an algorithm that
		// spares it loses little; if it is oversubscribed, any other loses a lot.
		for _, u := range q.Uplinks {
			assumed = append(assumed, bottleneck{ranks: int64(u.Ranks), exits: int64(u.Exits),
				rounds: rounds(int64((q.Ranks + u.Ranks - 1) / u.Ranks)), psPerByte: link.PSPerByte})
		}
		return link, assumed
	}
	var measured []bottleneck
	link.LatencyNS = 1
	for level := range p.Topology.CommonLevel(nodes) {
		l := p.Topology.Levels()[level+1]
		b := bottleneck{psPerByte: max(int64(1000/l.GBPerS), 1), nic: level == 0}
		ranks, exits := p.Topology.DomainLoad(nodes, level)
		b.ranks, b.exits, b.rounds = int64(ranks), int64(exits), rounds(int64((len(nodes)+ranks-1)/ranks))
		measured = append(measured, b)
		link.LatencyNS = max(link.LatencyNS, int64(l.LatencyUS*1000)-2*link.MessageNS)
	}
	if measured == nil {
		return p.Network, assumed
	}
	link.PSPerByte = measured[0].psPerByte
	return link, measured
}

// Default is the model of an ordinary server with a 10 Gbit/s network, and as many
// processors as this machine has. The figures within a host were measured, see
// docs/PERFORMANCE.md.
func Default() *Profile {
	return &Profile{Version: ProfileVersion, Name: "default", Cores: runtime.NumCPU(),
		Shared:          Link{LatencyNS: 150, MessageNS: 50, PSPerByte: 40},
		Loopback:        Link{LatencyNS: 1500, MessageNS: 1200, PSPerByte: 100},
		Network:         Link{LatencyNS: 15000, MessageNS: 2500, PSPerByte: 850},
		ReducePSPerByte: 40,
	}
}

// The largest figures that a Profile may hold: with them no estimate of a message
// of 2^46 bytes overflows.
const (
	maxNS    = 1e12
	maxPS    = 1e5
	maxCores = 1 << 16
)

// Validate says what makes no sense in p, if anything.
func (p *Profile) Validate() error {
	if p.Version != ProfileVersion {
		return fmt.Errorf("tuner: profile %q has version %d, want %d; run arbench tune again", p.Name, p.Version, ProfileVersion)
	}
	if p.Cores < 1 || p.Cores > maxCores {
		return fmt.Errorf("tuner: profile %q has %d cores, want 1 to %d", p.Name, p.Cores, maxCores)
	}
	for _, l := range []struct {
		name string
		Link
	}{{"shared", p.Shared}, {"loopback", p.Loopback}, {"network", p.Network}} {
		if l.LatencyNS < 0 || l.LatencyNS > maxNS || l.MessageNS < 0 || l.MessageNS > maxNS || l.PSPerByte < 0 || l.PSPerByte > maxPS {
			return fmt.Errorf("tuner: profile %q: %s link is %+v, want 0 to %g ns and 0 to %g ps per byte", p.Name, l.name, l.Link, maxNS, maxPS)
		}
	}
	if !(p.Overlap >= 0 && p.Overlap <= 1) {
		return fmt.Errorf("tuner: profile %q: overlap is %v, want 0 to 1", p.Name, p.Overlap)
	}
	if p.ReducePSPerByte < 0 || p.ReducePSPerByte > maxPS {
		return fmt.Errorf("tuner: profile %q: reduce_ps_per_byte is %d, want 0 to %g", p.Name, p.ReducePSPerByte, maxPS)
	}
	return nil
}

// Parse reads the JSON form of a Profile and validates it.
func Parse(b []byte) (*Profile, error) {
	var p Profile
	if err := json.Unmarshal(b, &p); err != nil {
		return nil, fmt.Errorf("tuner: parse profile: %w", err)
	}
	return &p, p.Validate()
}
