package bootstrap

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/railmatch"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// A hostLayout describes the ranks of this host, from which AssignNIC selects a NIC for each. Subgroups and
// later generations inherit the layout, so that a rank keeps its NIC. If a subgroup with one rank per host made
// its own assignment, that rank would get the first NIC, and so would the ranks of all other such subgroups.
type hostLayout struct {
	ranks []extension.Affinity // of the ranks on this host
	self  int                  // index in ranks
}

// without returns a layout in which the host avoids the given NICs. Later generations avoid them too, or
// each Shrink would wait for their test messages to time out.
func (l *hostLayout) without(nics []string) *hostLayout {
	ranks := slices.Clone(l.ranks)
	ranks[l.self].Unreachable = slices.Concat(ranks[l.self].Unreachable, nics)
	return &hostLayout{ranks: ranks, self: l.self}
}

// encodeAffinity returns the value of endpoint.Affinity.
func encodeAffinity(tr transport.Transport) string {
	assigner, ok := tr.(extension.NICAssigner)
	if !ok {
		return ""
	}
	text, _ := json.Marshal(assigner.Affinity()) // cannot fail: strings and integers only
	return string(text)
}

// assignNICs selects this rank's NIC and sets cs.NICs, if cs.Transport supports that on all ranks.
func (cs *Connections) assignNICs(ctx context.Context) error {
	cs.NICs = nil // they may belong to a transport that failed its test
	cs.unboundNICs = nil
	cannotAssign := func(r member) bool { return r.endpoint(cs.links.messages).Affinity == "" }
	if slices.ContainsFunc(cs.members, cannotAssign) {
		return nil
	}

	if cs.cfg.layout == nil {
		layout, err := cs.decodeLayout()
		if err != nil {
			return err
		}
		cs.cfg.layout = layout
	}

	choices, err := allGather(ctx, cs, "NIC description", cs.cfg.layout.choose(cs.Transport))
	if err != nil {
		return err
	}
	for _, choice := range choices {
		cs.NICs = append(cs.NICs, choice.Actual)
		cs.unboundNICs = append(cs.unboundNICs, choice.Unbound)
	}
	return nil
}

// A nicChoice is what a rank publishes about its NIC.
type nicChoice struct {
	Actual transport.NIC
	// Unbound is the NIC that the rank would have if no rank were bound to NUMA nodes. Algorithm selection uses
	// this NIC instead of the actual one. The algorithm affects how sums are rounded, and results must not depend
	// on CPU binding.
	Unbound transport.NIC
}

// choose makes tr use this rank's NIC. It returns the zero value if tr has no choice of NICs.
func (l *hostLayout) choose(tr transport.Transport) nicChoice {
	assigner, ok := tr.(extension.NICAssigner)
	if !ok {
		return nicChoice{}
	}

	unbound := slices.Clone(l.ranks)
	for i := range unbound {
		unbound[i].NUMA = nil
	}
	var choice nicChoice
	choice.Unbound = assigner.AssignNIC(unbound, l.self)
	choice.Actual = assigner.AssignNIC(l.ranks, l.self) // last, so that it takes effect
	return choice
}

// decodeLayout returns the affinities that the ranks of this host published for the message transport.
func (cs *Connections) decodeLayout() (*hostLayout, error) {
	layout := &hostLayout{
		ranks: make([]extension.Affinity, len(cs.HostRanks)),
		self:  slices.Index(cs.HostRanks, cs.rank()),
	}
	for i, rank := range cs.HostRanks {
		text := cs.members[rank].endpoint(cs.links.messages).Affinity
		if err := json.Unmarshal([]byte(text), &layout.ranks[i]); err != nil {
			return nil, fmt.Errorf("malformed affinity from rank %d: %w", cs.Health.LaunchRank(rank), err)
		}
	}
	return layout, nil
}

// connsTo returns the number of transport.Conns between this rank and peer. The peer computes the same number.
// By default, there are enough to use the NIC ports of both ranks; see connsBetween.
func (cs *Connections) connsTo(peer int) int {
	if cs.links.messages == tcp.Name && cs.NICs == nil { // it divides the traffic of one Conn by itself
		return 1
	}
	if cs.cfg.Conns != 0 {
		return cs.cfg.Conns
	}
	if cs.NICs == nil {
		return 1
	}
	return connsBetween(1+len(cs.NICs[cs.rank()].Extra), 1+len(cs.NICs[peer].Extra))
}

// connsBetween returns the number of connections between two ranks that have a and b ports. The rank with fewer
// ports limits the rate, so each of its ports must get the same number of connections. The result is therefore
// the larger count, rounded down to a multiple of the smaller one. For 2 and 5 ports, it is 4.
func connsBetween(a, b int) int {
	fewer := min(a, b, MaxConns)
	more := min(max(a, b), MaxConns)
	return more - more%fewer
}

// fewestPorts returns the smallest number of ports that a rank uses, or 0 if cs has no NICs.
func (cs *Connections) fewestPorts() int {
	if cs.NICs == nil {
		return 0
	}
	fewest := MaxConns
	for _, nic := range cs.NICs {
		fewest = min(fewest, 1+len(nic.Extra))
	}
	return fewest
}

// Conns returns the largest number of connections on which this rank sends to a peer. With TCP, that is a number of
// sockets, which changes over time. It is safe for concurrent use.
func (cs *Connections) Conns() int {
	most := max(socketsInUse(cs.Transport), cs.p2p.socketsInUse())
	for peer := range cs.size() {
		if peer != cs.rank() || cs.size() == 1 { // a lone rank reports the number for a peer like itself
			most = max(most, cs.connsTo(peer))
		}
	}
	return most
}

func socketsInUse(tr transport.Transport) int {
	if multisocket, ok := tr.(extension.Multisocket); ok {
		return multisocket.SocketsInUse()
	}
	return 1
}

// tunerNICs returns cs.unboundNICs for the planner. A NIC's ID is the first rank that uses it.
func (cs *Connections) tunerNICs() []tuner.NIC {
	if cs.unboundNICs == nil {
		return nil
	}

	hosts := groupRanks(cs.members, (*member).machine)
	ports := make([][]railmatch.Port, len(hosts))
	for host, ranks := range hosts {
		for _, rank := range ranks {
			nic := cs.unboundNICs[rank]
			ports[host] = append(ports[host], railmatch.Port{Network: nic.Network, Position: nic.Position})
		}
	}

	nics := make([]tuner.NIC, len(cs.unboundNICs))
	for host, rails := range railmatch.Number(ports) {
		ids := map[string]int{} // by name, which means something only within a host
		for i, rank := range hosts[host] {
			nic := cs.unboundNICs[rank]
			if _, seen := ids[nic.Name]; !seen {
				ids[nic.Name] = rank
			}
			nics[rank] = tuner.NewNIC(ids[nic.Name], nic.Rate)
			nics[rank].Rail = rails[ports[host][i]]
		}
	}
	return nics
}
