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
	learn := func(where, place string) {
		if place != "" && (known[where] == "" || told(place) > told(known[where])) {
			known[where] = place
		}
	}
	for _, m := range g.members {
		learn(path.Base(m.Location), m.Location)
		learn(m.machine(), m.Location)
	}
	if t := g.cfg.Tuning.Profile.Topology; t != nil {
		for _, n := range t.Nodes() {
			learn("node="+n.Name, t.Location(n))
		}
	}
	places := make([]string, len(g.members))
	for rank, m := range g.members {
		where := path.Base(m.Location)
		if m.Location == "" {
			if where = m.machine(); known[where] == "" {
				where = "node=" + m.Host
			}
		}
		places[rank] = known[where]
	}
	return places
}

// told is how much a place tells. Pods always know their region and zone, which say little about the network.
func told(place string) (n int) {
	for part := range strings.SplitSeq(place, "/") {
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
	places := slices.Clone(g.locations)
	for rank := range places { // ranks of one machine follow one another, whatever else is known
		places[rank] += "/" + g.members[rank].machine()
	}
	if order := placement.OrderLocations(places); !slices.IsSorted(order) {
		g.cfg.Tuning.RingOrder = order
	}
}

// measuredNodes is where the ranks are in the topology that was measured, or nil if that lacks one of them.
func measuredNodes(t *placement.Topology, members []member, places []string) placement.Placement {
	if t == nil {
		return nil
	}
	at := map[string]int{}
	for i, n := range t.Nodes() {
		at[n.Name] = i
	}
	p := make(placement.Placement, len(members))
	for rank, m := range members {
		name := m.Host
		if node := placement.Domain(places[rank], "node"); node != "" { // pods have names of their own
			name = node[strings.LastIndexByte(node, '=')+1:]
		}
		node, ok := at[name]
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
		g.cfg.Logger.Warn("nobody knows whether the scheduler has followed the placement hint", "cause", err)
	case o.Actual == o.Preferred && o.Violated == "":
		g.cfg.Logger.Info("placement: " + o.String())
	default:
		g.cfg.Logger.Warn("placement: " + o.String())
	}
}
