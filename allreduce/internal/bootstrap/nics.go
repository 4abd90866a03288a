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
	ranks []transport.Affinity
	self  int
}

// encodeAffinity returns the value of endpoint.Affinity.
func encodeAffinity(tr transport.Transport) string {
	a, ok := tr.(transport.NICAssigner)
	if !ok {
		return ""
	}
	text, _ := json.Marshal(a.Affinity()) // cannot fail: strings and integers only
	return string(text)
}

// assignNICs selects this rank's NIC and sets m.NICs, if m.Transport supports that on all ranks.
func (m *Mesh) assignNICs(ctx context.Context) error {
	name := m.links.messages
	m.NICs = nil
	if slices.ContainsFunc(m.members, func(r member) bool { return r.endpoint(name).Affinity == "" }) {
		return nil
	}
	if m.cfg.layout == nil {
		layout := &hostLayout{make([]transport.Affinity, len(m.HostRanks)), slices.Index(m.HostRanks, m.rank())}
		for i, rank := range m.HostRanks {
			if err := json.Unmarshal([]byte(m.members[rank].endpoint(name).Affinity), &layout.ranks[i]); err != nil {
				return fmt.Errorf("malformed affinity from rank %d: %w", rank, err)
			}
		}
		m.cfg.layout = layout
	}
	own, err := json.Marshal(m.assignNIC(m.Transport))
	if err != nil {
		return err
	}
	all, err := m.Generation.AllGather(ctx, string(own))
	if err != nil {
		return err
	}
	nics := make([]transport.NIC, len(all))
	for rank, text := range all {
		if err := json.Unmarshal([]byte(text), &nics[rank]); err != nil {
			return fmt.Errorf("malformed NIC description from rank %d: %w", rank, err)
		}
	}
	m.NICs = nics
	return nil
}

func (m *Mesh) assignNIC(tr transport.Transport) transport.NIC {
	if a, ok := tr.(transport.NICAssigner); ok && m.cfg.layout != nil {
		return a.AssignNIC(m.cfg.layout.ranks, m.cfg.layout.self)
	}
	return transport.NIC{}
}

// tunerNICs returns m.NICs for the cost model. A NIC's ID is the first rank that uses it.
func (m *Mesh) tunerNICs() (nics []tuner.NIC) {
	ids := map[[2]string]int{}
	for rank, nic := range m.NICs {
		key := [2]string{m.members[rank].machine(), nic.Name}
		if _, ok := ids[key]; !ok {
			ids[key] = rank
		}
		nics = append(nics, tuner.NewNIC(ids[key], nic.Rate))
	}
	return nics
}
