package links

import (
	"context"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/bench"
)

// slowRatio is the fraction of the typical bandwidth below which a host or link is reported.
const slowRatio = 0.7

// findSlow describes unusually slow hosts and links, confirming each by measuring it again in
// isolation. It also returns the number of hosts checked; hosts alone in their rack are skipped.
func (p *prober) findSlow(ctx context.Context, m matrix) (found []string, compared int, err error) {
	typical := make([]float64, len(m)) // median intra-rack bandwidth by host
	var all []float64
	for a := range m {
		if typical[a] = bench.Median(m.intraRack(a, p.locations)); typical[a] > 0 {
			all = append(all, typical[a])
		}
	}
	median := bench.Median(all)
	isSlow := make([]bool, len(m))
	for host, t := range typical {
		if t == 0 || t >= slowRatio*median {
			continue
		}
		healthy := -1
		for other, o := range typical {
			if other != host && p.locations[other] == p.locations[host] && o >= slowRatio*median {
				healthy = other
			}
		}
		if healthy < 0 {
			continue
		}
		retry, err := p.measurePair(ctx, host, healthy)
		if err != nil {
			return nil, 0, err
		}
		if isSlow[host] = retry.gbPerS < slowRatio*median; isSlow[host] {
			found = append(found,
				fmt.Sprintf("host %s: %s (typical: %s)", p.hosts[host], formatRate(retry.gbPerS), formatRate(median)))
		}
	}
	for a := range m {
		for b := a + 1; b < len(m); b++ {
			if l := m[a][b].gbPerS; l == 0 || p.locations[a] != p.locations[b] || isSlow[a] ||
				isSlow[b] || l >= slowRatio*min(typical[a], typical[b]) {
				continue
			}
			retry, err := p.measurePair(ctx, a, b)
			if err != nil {
				return nil, 0, err
			}
			if retry.gbPerS < slowRatio*min(typical[a], typical[b]) {
				found = append(found,
					fmt.Sprintf("link between %s and %s: %s (typical for these hosts: %s)",
						p.hosts[a], p.hosts[b], formatRate(retry.gbPerS), formatRate(min(typical[a], typical[b]))))
			}
		}
	}
	return found, len(all), nil
}

// intraRack returns the bandwidths of host's links within its rack.
func (m matrix) intraRack(host int, locations []string) (gbPerS []float64) {
	for other, s := range m[host] {
		if s.gbPerS > 0 && locations[other] == locations[host] {
			gbPerS = append(gbPerS, s.gbPerS)
		}
	}
	return gbPerS
}

// measurePair measures hosts a and b while all others are idle.
func (p *prober) measurePair(ctx context.Context, a, b int) (sample, error) {
	partner := slices.Repeat([]int{-1}, len(p.hosts))
	partner[a], partner[b] = b, a
	samples, err := p.measurePairs(ctx, partner)
	if err != nil {
		return sample{}, err
	}
	return samples[a], nil
}

// formatRate formats a bandwidth in MB/s or GB/s.
func formatRate(gbPerS float64) string {
	if gbPerS < 0.1 {
		return fmt.Sprintf("%.3g MB/s", gbPerS*1000)
	}
	return fmt.Sprintf("%.3g GB/s", gbPerS)
}
