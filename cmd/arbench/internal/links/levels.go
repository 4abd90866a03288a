package links

import (
	"context"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/placement"
)

// measureLevels measures the cost of each topology level. Level 0 is the node and level 1 the NIC. From
// level 2 on, it is the cost of the uplink out of a domain of the level below.
func (p *prober) measureLevels(ctx context.Context, m matrix) ([]placement.Level, error) {
	names := slices.Concat([]string{"node"}, p.levelNames, []string{"cluster"})

	withinHosts, err := p.measureWithinHosts(ctx)
	if err != nil {
		return nil, err
	}
	costs := []sample{withinHosts, p.nicCost(m)}
	for level := 2; level < len(names); level++ {
		uplink, err := p.measureUplinks(ctx, level)
		if err != nil {
			return nil, err
		}
		costs = append(costs, uplink)
	}
	return newLevels(names, costs), nil
}

// assumedNodeCost applies if no host has two ranks.
var assumedNodeCost = sample{us: 5, gbPerS: 10}

// newLevels returns the levels with the given names and costs. A level that had no link to measure is
// assumed to cost as much as the one inside it.
func newLevels(names []string, costs []sample) []placement.Level {
	levels := make([]placement.Level, len(names))
	cost := assumedNodeCost
	for i, name := range names {
		if costs[i].measured() {
			cost = costs[i]
		}
		levels[i] = placement.Level{Name: name, LatencyUS: cost.us, GBPerS: cost.gbPerS, Assumed: !costs[i].measured()}
	}

	// Placement assumes that intra-node links are no slower than inter-node links. An uplink may have
	// more bandwidth, because many hosts share it.
	node := &levels[0]
	node.GBPerS = max(node.GBPerS, levels[1].GBPerS)
	for _, outer := range levels[1:] {
		node.LatencyUS = min(node.LatencyUS, outer.LatencyUS)
	}
	return levels
}

// measureWithinHosts returns the median cost between the first two ranks of each multi-rank host.
func (p *prober) measureWithinHosts(ctx context.Context) (sample, error) {
	me := p.hostOf[p.g.Rank()]
	local := p.hosts[me].ranks
	color := allreduce.NoColor
	if len(local) >= 2 && slices.Contains(local[:2], p.g.Rank()) {
		color = me
	}

	samples, err := p.measure(ctx, color)
	if err != nil {
		return sample{}, err
	}
	return medianSample(slices.DeleteFunc(samples, func(s sample) bool { return !s.measured() })), nil
}

// nicCost returns the median cost of intra-rack links, or of all links if no rack has two hosts.
func (p *prober) nicCost(m matrix) sample {
	var all, intraRack []sample
	for a := range m {
		for b, s := range m[a] {
			if !s.measured() {
				continue
			}
			all = append(all, s)
			if p.sameRack(a, b) {
				intraRack = append(intraRack, s)
			}
		}
	}

	if len(intraRack) == 0 {
		return medianSample(all)
	}
	return medianSample(intraRack)
}

// measureUplinks measures the aggregate bandwidth out of the domains below level while all their
// hosts send concurrently. At level 2, these domains are the racks.
func (p *prober) measureUplinks(ctx context.Context, level int) (sample, error) {
	domains := p.domainsAt(level - 1)
	partner := pairSiblings(domains, len(p.hosts))
	samples, err := p.measurePairs(ctx, partner)
	if err != nil {
		return sample{}, err
	}
	return uplinkCost(domains, partner, samples), nil
}

// A domain is a rack, a block or a similar set of hosts.
type domain struct {
	path   string // such as "b1/r7"
	parent string // the path of the enclosing domain
	hosts  []int
}

// domainsAt returns the domains of a level, ordered by their lowest host. Level 1 is the innermost.
func (p *prober) domainsAt(level int) []domain {
	var domains []domain
	for host, h := range p.hosts {
		parts := strings.Split(h.location, "/")
		depth := len(parts) - (level - 1)
		path := strings.Join(parts[:depth], "/")

		i := slices.IndexFunc(domains, func(d domain) bool { return d.path == path })
		if i < 0 {
			i = len(domains)
			domains = append(domains, domain{path: path, parent: strings.Join(parts[:depth-1], "/")})
		}
		domains[i].hosts = append(domains[i].hosts, host)
	}
	return domains
}

// pairSiblings pairs up domains that have the same parent, and then the hosts of each such pair, so
// that all traffic crosses the domains' uplinks and no higher ones. Surplus domains and hosts are idle.
func pairSiblings(domains []domain, hosts int) pairing {
	partner := newPairing(hosts)
	unpaired := map[string]domain{} // by parent
	for _, d := range domains {
		sibling, found := unpaired[d.parent]
		if !found {
			unpaired[d.parent] = d
			continue
		}

		delete(unpaired, d.parent)
		for i := range min(len(sibling.hosts), len(d.hosts)) {
			partner.connect(sibling.hosts[i], d.hosts[i])
		}
	}
	return partner
}

// uplinkCost returns the median latency of the paired hosts, and the median over the domains of the
// total bandwidth of their hosts.
func uplinkCost(domains []domain, partner pairing, samples []sample) sample {
	var latencies, bandwidths []float64
	for _, d := range domains {
		var gb, seconds float64
		for _, host := range d.hosts {
			if partner[host] == idle {
				continue
			}
			latencies = append(latencies, samples[host].us)
			gb += samples[host].gb
			seconds = max(seconds, samples[host].seconds) // the uplink is busy until the last pair finishes
		}

		if seconds > 0 {
			bandwidths = append(bandwidths, gb/seconds)
		}
	}
	return sample{us: bench.Median(latencies), gbPerS: bench.Median(bandwidths)}
}
