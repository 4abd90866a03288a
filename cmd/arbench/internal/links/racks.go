package links

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/placement"
)

// sameRackRatio is the fraction of a host's best bandwidth above which a link counts as intra-rack.
const sameRackRatio = 0.6

// inferRacks infers the rack of each host from bandwidth: inter-rack pairs are slower because they
// contend for the uplinks. Uplinks as fast as several NICs go undetected. It returns nil if it
// finds a single rack, or one rack per host.
func (m matrix) inferRacks() []string {
	rack := make([]int, len(m))
	for i := range rack {
		rack[i] = i
	}
	for a := range m {
		for b, s := range m[a] {
			if s.gbPerS > sameRackRatio*min(m.best(a), m.best(b)) && rack[a] != rack[b] {
				from, to := max(rack[a], rack[b]), min(rack[a], rack[b])
				for i := range rack {
					if rack[i] == from {
						rack[i] = to
					}
				}
			}
		}
	}
	found := slices.Compact(slices.Sorted(slices.Values(rack)))
	if len(found) == 1 || len(found) == len(m) {
		return nil
	}
	names := make([]string, len(m))
	for i, r := range rack {
		names[i] = fmt.Sprint("rack", slices.Index(found, r)+1)
	}
	return names
}

// measureLevels measures the cost of each topology level.
func (p *prober) measureLevels(ctx context.Context, m matrix) (levels []placement.Level, err error) {
	within, err := p.withinHosts(ctx)
	if err != nil {
		return nil, err
	}
	levels = append(levels, placement.Level{Name: "node", LatencyUS: within.us, GBPerS: within.gbPerS})
	for i, name := range append(p.names, "cluster") {
		level, l := i+1, placement.Level{Name: name}
		costs := m.nicCost(p.locations)
		if level > 1 {
			if costs, err = p.measureUplink(ctx, level); err != nil {
				return nil, err
			}
		}
		if costs.gbPerS == 0 { // no link at this level
			inner := levels[level-1]
			costs, l.Assumed = sample{us: inner.LatencyUS, gbPerS: inner.GBPerS}, true
		}
		l.LatencyUS, l.GBPerS = costs.us, costs.gbPerS
		levels = append(levels, l)
	}
	// Placement assumes that intra-node links are no slower than inter-node links.
	node := &levels[0]
	if node.GBPerS == 0 {
		node.Assumed, node.LatencyUS, node.GBPerS = true, 5, 10
	}
	for i, l := range levels[1:] {
		node.LatencyUS = min(node.LatencyUS, l.LatencyUS)
		if i == 0 {
			node.GBPerS = max(node.GBPerS, l.GBPerS)
		}
	}
	return levels, nil
}

// nicCost returns the median cost of intra-rack links, or of all links if no rack has two hosts.
func (m matrix) nicCost(locations []string) sample {
	var us, gbPerS, anyUS, anyGB []float64
	for a := range m {
		for b, s := range m[a] {
			if s.gbPerS == 0 {
				continue
			}
			anyUS, anyGB = append(anyUS, s.us), append(anyGB, s.gbPerS)
			if locations[a] == locations[b] {
				us, gbPerS = append(us, s.us), append(gbPerS, s.gbPerS)
			}
		}
	}
	if len(us) == 0 {
		us, gbPerS = anyUS, anyGB
	}
	return sample{us: bench.Median(us), gbPerS: bench.Median(gbPerS)}
}

// withinHosts returns the median cost between the first two ranks of each multi-rank host.
func (p *prober) withinHosts(ctx context.Context) (sample, error) {
	color := -1
	for host, first := range p.leader {
		for rank := first + 1; rank < len(p.hostOf); rank++ {
			if p.hostOf[rank] == host {
				if me := p.g.Rank(); me == first || me == rank {
					color = host
				}
				break
			}
		}
	}
	samples, err := p.measure(ctx, color)
	var us, gbPerS []float64
	for _, m := range samples {
		if m.gbPerS > 0 {
			us, gbPerS = append(us, m.us), append(gbPerS, m.gbPerS)
		}
	}
	return sample{us: bench.Median(us), gbPerS: bench.Median(gbPerS)}, err
}

// measureUplink measures the aggregate bandwidth out of the domains below level while all their
// hosts send concurrently.
func (p *prober) measureUplink(ctx context.Context, level int) (sample, error) {
	// domain returns the path of host's domain, up levels above its innermost one.
	domain := func(host, up int) string {
		parts := strings.Split(p.locations[host], "/")
		return strings.Join(parts[:max(len(parts)-up, 0)], "/")
	}
	members, order := map[string][]int{}, map[string][]string{}
	for host := range p.hosts {
		inner, outer := domain(host, level-2), domain(host, level-1)
		if members[inner] == nil {
			order[outer] = append(order[outer], inner)
		}
		members[inner] = append(members[inner], host)
	}
	partner := slices.Repeat([]int{-1}, len(p.hosts))
	for _, inner := range order {
		for i := 0; i+1 < len(inner); i += 2 {
			a, b := members[inner[i]], members[inner[i+1]]
			for k := range min(len(a), len(b)) {
				partner[a[k]], partner[b[k]] = b[k], a[k]
			}
		}
	}
	samples, err := p.measurePairs(ctx, partner)
	if err != nil {
		return sample{}, err
	}
	var us, sums []float64
	for _, hosts := range members {
		gb, seconds := 0.0, 0.0 // the uplink is busy until the last pair finishes
		for _, host := range hosts {
			if partner[host] >= 0 {
				us, gb, seconds = append(us, samples[host].us), gb+samples[host].gb, max(seconds, samples[host].seconds)
			}
		}
		if seconds > 0 {
			sums = append(sums, gb/seconds)
		}
	}
	return sample{us: bench.Median(us), gbPerS: bench.Median(sums)}, nil
}
