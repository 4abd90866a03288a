package allreduce

import (
	"path"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/placement"
)

// resolveLocations says where each rank runs: as the best informed of the ranks on its node says, or the profile's topology.
func (g *Group) resolveLocations() []string {
	known := map[string]string{} // by node, and by machine for ranks that do not know their nodes
	record := func(key, location string) {
		if location != "" && (known[key] == "" || specificity(location) > specificity(known[key])) {
			known[key] = location
		}
	}
	for _, m := range g.members {
		record(path.Base(m.Location), m.Location)
		record(m.machine(), m.Location)
	}
	if t := g.cfg.Tuning.Profile.Topology; t != nil {
		for _, n := range t.Nodes() {
			record("node="+n.Name, t.Location(n))
		}
	}
	locations := make([]string, len(g.members))
	for rank, m := range g.members {
		key := path.Base(m.Location)
		if m.Location == "" {
			if key = m.machine(); known[key] == "" {
				key = "node=" + m.Host
			}
		}
		locations[rank] = known[key]
	}
	return locations
}

// specificity is how much a place tells. Pods always know their region and zone, which say little about the network.
func specificity(location string) (n int) {
	for part := range strings.SplitSeq(location, "/") {
		switch level, domain, _ := strings.Cut(part, "="); {
		case domain == "":
		case level == "region" || level == "zone":
			n++
		default:
			n += 10
		}
	}
	return n
}

// orderRing orders the ring by where the ranks run, unless the program has given an order. All ranks come to the same.
func (g *Group) orderRing() {
	g.locations = g.resolveLocations()
	if g.cfg.Tuning.RingOrder != nil {
		return
	}
	locations := slices.Clone(g.locations)
	for rank := range locations { // ranks of one machine follow one another, whatever else is known
		locations[rank] += "/" + g.members[rank].machine()
	}
	if order := placement.OrderLocations(locations); !slices.IsSorted(order) {
		g.cfg.Tuning.RingOrder = order
	}
}

// measuredNodes is where the ranks are in the topology that was measured, or nil if that lacks one of them.
func measuredNodes(t *placement.Topology, members []member, locations []string) placement.Placement {
	if t == nil {
		return nil
	}
	index := map[string]int{}
	for i, n := range t.Nodes() {
		index[n.Name] = i
	}
	p := make(placement.Placement, len(members))
	for rank, m := range members {
		name := m.Host
		if node := placement.Domain(locations[rank], "node"); node != "" { // pods have names of their own
			name = node[strings.LastIndexByte(node, '=')+1:]
		}
		node, ok := index[name]
		if !ok {
			return nil
		}
		p[rank] = node
	}
	return p
}

// logHintOutcome says in the log whether the scheduler has followed the hint. Clusters drop hints without a word.
func (g *Group) logHintOutcome() {
	o, err := g.cfg.Hint.Outcome(g.locations)
	switch {
	case err != nil:
		g.cfg.Logger.Warn("cannot determine whether the placement satisfies the hint", "cause", err)
	case o.Actual == o.Preferred && o.Violated == "":
		g.cfg.Logger.Info("placement: " + o.String())
	default:
		g.cfg.Logger.Warn("placement: " + o.String())
	}
}
