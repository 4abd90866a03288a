package bootstrap

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/transport"
)

// A hostLayout holds the arguments of AssignNIC. Subgroups and later generations inherit it, so that a
// rank keeps its NIC. Otherwise all subgroups with one rank per host would share the first NIC.
type hostLayout struct {
	ranks []transport.Affinity // of the ranks on this host
	self  int                  // index in ranks
}

// encodeAffinity returns the value of endpoint.Affinity.
func encodeAffinity(tr transport.Transport) string {
	assigner, ok := tr.(transport.NICAssigner)
	if !ok {
		return ""
	}
	text, _ := json.Marshal(assigner.Affinity()) // cannot fail: strings and integers only
	return string(text)
}

// assignNICs selects this rank's NIC and sets m.NICs, if m.Transport supports that on all ranks.
func (m *Mesh) assignNICs(ctx context.Context) error {
	m.NICs = nil // they may belong to a transport that failed its test
	cannotAssign := func(r member) bool { return r.endpoint(m.links.messages).Affinity == "" }
	if slices.ContainsFunc(m.members, cannotAssign) {
		return nil
	}

	if m.cfg.layout == nil {
		layout, err := m.decodeLayout()
		if err != nil {
			return err
		}
		m.cfg.layout = layout
	}
	own := m.assignNIC(m.Transport)

	var err error
	m.NICs, err = m.exchangeNICs(ctx, own)
	return err
}

// decodeLayout returns the affinities that the ranks of this host published for the message transport.
func (m *Mesh) decodeLayout() (*hostLayout, error) {
	layout := &hostLayout{
		ranks: make([]transport.Affinity, len(m.HostRanks)),
		self:  slices.Index(m.HostRanks, m.rank()),
	}
	for i, rank := range m.HostRanks {
		text := m.members[rank].endpoint(m.links.messages).Affinity
		if err := json.Unmarshal([]byte(text), &layout.ranks[i]); err != nil {
			return nil, fmt.Errorf("malformed affinity from rank %d: %w", rank, err)
		}
	}
	return layout, nil
}

// assignNIC makes tr use this rank's NIC and returns it, or the zero value if tr has no choice of NICs.
func (m *Mesh) assignNIC(tr transport.Transport) transport.NIC {
	if assigner, ok := tr.(transport.NICAssigner); ok && m.cfg.layout != nil {
		return assigner.AssignNIC(m.cfg.layout.ranks, m.cfg.layout.self)
	}
	return transport.NIC{}
}

// exchangeNICs publishes this rank's NIC and returns those of all ranks.
func (m *Mesh) exchangeNICs(ctx context.Context, own transport.NIC) ([]transport.NIC, error) {
	encoded, err := json.Marshal(own)
	if err != nil {
		return nil, err
	}
	texts, err := m.Generation.AllGather(ctx, string(encoded))
	if err != nil {
		return nil, err
	}

	nics := make([]transport.NIC, len(texts))
	for rank, text := range texts {
		if err := json.Unmarshal([]byte(text), &nics[rank]); err != nil {
			return nil, fmt.Errorf("malformed NIC description from rank %d: %w", rank, err)
		}
	}
	return nics, nil
}

// tunerNICs returns m.NICs for the cost model. A NIC's ID is the first rank that uses it.
func (m *Mesh) tunerNICs() []tuner.NIC {
	type device struct{ machine, name string } // names are unique only within a host
	ids := map[device]int{}

	var nics []tuner.NIC
	for rank, nic := range m.NICs {
		key := device{machine: m.members[rank].machine(), name: nic.Name}
		if _, seen := ids[key]; !seen {
			ids[key] = rank
		}
		nics = append(nics, tuner.NewNIC(ids[key], nic.Rate))
	}
	return nics
}
