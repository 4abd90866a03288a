package links

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/placement"
)

// Report is the result of [Survey] and [Report.MeasureAllReduce]. It is identical on all ranks.
type Report struct {
	// Topology holds the hosts, their locations and the cost of each level.
	Topology *placement.Topology
	// Inferred is set if host locations were unknown and the measurements have shown sites or racks.
	Inferred bool
	// Slow describes each unusually slow host or link. Compared is the number of hosts checked,
	// which excludes hosts that are alone in their rack.
	Slow     []string
	Compared int
	// Overlap is the fraction of an AllReduce that was hidden behind computation.
	Overlap float64
	// Predictions compares the cost model with measurements.
	Predictions []Prediction

	hostOf []int // by rank: the index of its node in Topology
}

// Survey measures the links between the hosts of g, which must use a network transport and the flat
// algorithm. All ranks must call it. It takes a few seconds per doubling of the host count, and longer on
// slow links.
func Survey(ctx context.Context, g *allreduce.Group) (*Report, error) {
	info := g.Info()
	p, err := newProber(g, info.Hosts, info.Locations)
	if err != nil {
		return nil, err
	}
	return p.survey(ctx)
}

// MeasureAllReduce sets r.Predictions and r.Overlap. g must have the ranks of the survey and automatic
// selection, and should have r.Topology in its profile, as the predictions assume. All ranks must call it.
func (r *Report) MeasureAllReduce(ctx context.Context, g *allreduce.Group) error {
	var err error
	r.Predictions, err = measurePredictions(ctx, g, r.Topology, r.hostOf)
	if err != nil {
		return err
	}
	r.Overlap, err = measureOverlap(ctx, g)
	return err
}

// A prober measures the links between the hosts of a group. Its methods that take a context are
// collective: all ranks must call them with the same arguments.
type prober struct {
	g      *allreduce.Group
	hosts  []host // ordered by lowest rank
	hostOf []int  // by rank
	// levelNames holds the levels between node and cluster, innermost first. It is empty if the
	// locations are unknown or do not have the same levels.
	levelNames []string
}

// A host is a machine with at least one rank.
type host struct {
	name     string
	location string // its domains, outermost first, such as "b1/r7"
	ranks    []int  // in ascending order; the first measures the links to other hosts
}

// newProber returns a prober for g, given the host name and the location of each rank. It returns an error if
// a topology could not tell two of the hosts or domains apart.
func newProber(g *allreduce.Group, hostNames, locations []string) (*prober, error) {
	p := &prober{g: g}

	// The levels are those of rank 0, unless any rank disagrees. Without levels, survey replaces the
	// hosts' locations with inferred ones or clears them.
	p.levelNames, _, _ = parseLocation(locations[0])
	for rank, name := range hostNames {
		if domain := domainWithoutLevel(locations[rank]); domain != "" {
			return nil, fmt.Errorf("the location %q of rank %d does not say what %s is; "+
				"name every level in RINGO_PLACE, as in zone=a/rack=r7", locations[rank], rank, domain)
		}

		levelNames, domains, node := parseLocation(locations[rank])
		if !slices.Equal(levelNames, p.levelNames) {
			p.levelNames = nil
		}
		if node != "" { // pods on the same node have different hostnames
			name = node
		}

		i := slices.IndexFunc(p.hosts, func(h host) bool { return h.name == name })
		if i < 0 {
			i = len(p.hosts)
			p.hosts = append(p.hosts, host{name: name, location: domains})
		}
		if h := p.hosts[i]; h.location != domains {
			first := h.ranks[0]
			return nil, fmt.Errorf("rank %d at %q and rank %d at %q are both on a node named %s, but a profile identifies nodes by name; "+
				"end RINGO_PLACE with a different node=NAME on each host", first, locations[first], rank, locations[rank], name)
		}
		p.hosts[i].ranks = append(p.hosts[i].ranks, rank)
		p.hostOf = append(p.hostOf, i)
	}
	return p, nil
}

// domainWithoutLevel returns the first element of location that lacks the form LEVEL=NAME, or "". It ignores the last
// element, because a bare name there is the node.
func domainWithoutLevel(location string) string {
	elements := strings.Split(location, "/")
	for _, element := range elements[:len(elements)-1] {
		if element != "" && !strings.Contains(element, "=") {
			return element
		}
	}
	return ""
}

// parseLocation splits a location such as "block=b1/rack=r7/node=n3" into its level names
// (innermost first), its domain path "b1/r7" and its node "n3".
func parseLocation(location string) (levelNames []string, domains, node string) {
	var path []string
	for part := range strings.SplitSeq(location, "/") {
		level, domain, _ := strings.Cut(part, "=")
		switch {
		case domain == "": // unknown
		case level == "node":
			node = domain
		default:
			levelNames = append(levelNames, level)
			path = append(path, domain)
		}
	}

	slices.Reverse(levelNames)
	return levelNames, strings.Join(path, "/"), node
}

// survey returns a report with the topology and the slow hosts and links.
func (p *prober) survey(ctx context.Context) (*Report, error) {
	m, err := p.measureAll(ctx)
	if err != nil {
		return nil, err
	}

	r := &Report{hostOf: p.hostOf}
	if len(p.levelNames) == 0 {
		var locations []string
		locations, p.levelNames = m.inferLocations() // all ranks have the same m
		for host, location := range locations {
			p.hosts[host].location = location
		}
		r.Inferred = len(p.levelNames) > 0
	}

	levels, err := p.measureLevels(ctx, m)
	if err != nil {
		return nil, err
	}
	var nodes []placement.Node
	for _, h := range p.hosts {
		nodes = append(nodes, placement.Node{Name: h.name, Location: h.location, Slots: len(h.ranks)})
	}
	r.Topology, err = placement.NewTopology(levels, nodes)
	if err != nil {
		return nil, err
	}

	r.Slow, r.Compared, err = p.findSlow(ctx, m)
	if err != nil {
		return nil, err
	}
	return r, nil
}

// sameRack reports whether hosts a and b share their innermost domain. Without levels, all hosts do.
func (p *prober) sameRack(a, b int) bool { return p.hosts[a].location == p.hosts[b].location }
