package allreduce

import (
	"path"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/placement"
)

// resolveLocations returns the location of each rank. It uses the most specific one reported by any
// rank on the same node or by the profile's topology.
func (g *Group) resolveLocations() []string {
	known := map[string]string{} // by node, and by machine for ranks without a location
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

// specificity scores how much a location reveals about the network. Region and zone count little,
// because Kubernetes pods know them even if they know nothing else.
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

// orderRing sets g.locations and, unless the user has configured a ring order, derives one from
// them. The result is the same on all ranks.
func (g *Group) orderRing() {
	g.locations = g.resolveLocations()
	if g.cfg.Tuning.RingOrder != nil {
		return
	}
	locations := slices.Clone(g.locations)
	for rank := range locations { // keep the ranks of a host adjacent even without locations
		locations[rank] += "/" + g.members[rank].machine()
	}
	if order := placement.OrderLocations(locations); !slices.IsSorted(order) {
		g.cfg.Tuning.RingOrder = order
	}
}

// measuredNodes returns the index of each rank's node in t, or nil if t lacks any of them.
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
		// a pod's host name differs from its node's
		if node := placement.Domain(locations[rank], "node"); node != "" {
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

// logHintOutcome logs whether the placement satisfies the hint, since schedulers can silently
// ignore it.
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
