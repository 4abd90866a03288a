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
func (s *prober) findSlow(ctx context.Context, m matrix) (found []string, compared int, err error) {
	typical := make([]float64, len(m)) // median intra-rack bandwidth by host
	var all []float64
	for a := range m {
		if typical[a] = bench.Median(m.intraRack(a, s.locations)); typical[a] > 0 {
			all = append(all, typical[a])
		}
	}
	usual := bench.Median(all)
	isSlow := make([]bool, len(m))
	for host, t := range typical {
		if t == 0 || t >= slowRatio*usual {
			continue
		}
		healthy := -1
		for other, o := range typical {
			if other != host && s.locations[other] == s.locations[host] && o >= slowRatio*usual {
				healthy = other
			}
		}
		if healthy < 0 {
			continue
		}
		again, err := s.measurePair(ctx, host, healthy)
		if err != nil {
			return nil, 0, err
		}
		if isSlow[host] = again.gbPerS < slowRatio*usual; isSlow[host] {
			found = append(found,
				fmt.Sprintf("host %s: %s (typical: %s)", s.hosts[host], formatRate(again.gbPerS), formatRate(usual)))
		}
	}
	for a := range m {
		for b := a + 1; b < len(m); b++ {
			if l := m[a][b].gbPerS; l == 0 || s.locations[a] != s.locations[b] || isSlow[a] ||
				isSlow[b] || l >= slowRatio*min(typical[a], typical[b]) {
				continue
			}
			again, err := s.measurePair(ctx, a, b)
			if err != nil {
				return nil, 0, err
			}
			if again.gbPerS < slowRatio*min(typical[a], typical[b]) {
				found = append(found,
					fmt.Sprintf("link between %s and %s: %s (typical for these hosts: %s)",
						s.hosts[a], s.hosts[b], formatRate(again.gbPerS), formatRate(min(typical[a], typical[b]))))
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
func (s *prober) measurePair(ctx context.Context, a, b int) (sample, error) {
	partner := slices.Repeat([]int{-1}, len(s.hosts))
	partner[a], partner[b] = b, a
	samples, err := s.measurePairs(ctx, partner)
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
