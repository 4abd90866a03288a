package links

import (
	"context"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/bench"
)

// tooSlow is the share of the others' bandwidth below which a host or link is named.
const tooSlow = 0.7

// slow finds hosts and links that are slower than the others. What looks slow is measured once more, alone. Hosts that are alone in
// their racks have nothing to be compared with; it returns how many were compared.
func (s *survey) slow(ctx context.Context, m matrix) (found []string, compared int, err error) {
	typical := make([]float64, len(m)) // by host: with the others of its rack
	var all []float64
	for a := range m {
		if typical[a] = bench.Median(m.rackmates(a, s.places)); typical[a] > 0 {
			all = append(all, typical[a])
		}
	}
	usual := bench.Median(all)
	isSlow := make([]bool, len(m))
	for host, t := range typical {
		if t == 0 || t >= tooSlow*usual {
			continue
		}
		healthy := -1
		for other, o := range typical {
			if other != host && s.places[other] == s.places[host] && o >= tooSlow*usual {
				healthy = other
			}
		}
		if healthy < 0 {
			continue
		}
		again, err := s.alone(ctx, host, healthy)
		if err != nil {
			return nil, 0, err
		}
		if isSlow[host] = again.gbPerS < tooSlow*usual; isSlow[host] {
			found = append(found, fmt.Sprintf("%s has %s with the others, which have %s among themselves", s.hosts[host], rate(again.gbPerS), rate(usual)))
		}
	}
	for a := range m {
		for b := a + 1; b < len(m); b++ {
			if l := m[a][b].gbPerS; l == 0 || s.places[a] != s.places[b] || isSlow[a] || isSlow[b] || l >= tooSlow*min(typical[a], typical[b]) {
				continue
			}
			again, err := s.alone(ctx, a, b)
			if err != nil {
				return nil, 0, err
			}
			if again.gbPerS < tooSlow*min(typical[a], typical[b]) {
				found = append(found, fmt.Sprintf("the way between %s and %s has %s, and both have %s with others", s.hosts[a], s.hosts[b], rate(again.gbPerS), rate(min(typical[a], typical[b]))))
			}
		}
	}
	return found, len(all), nil
}

// rackmates are the bandwidths of a host's links within its rack.
func (m matrix) rackmates(host int, places []string) (gbPerS []float64) {
	for other, s := range m[host] {
		if s.gbPerS > 0 && places[other] == places[host] {
			gbPerS = append(gbPerS, s.gbPerS)
		}
	}
	return gbPerS
}

// alone measures two hosts while the others rest.
func (s *survey) alone(ctx context.Context, a, b int) (sample, error) {
	partner := slices.Repeat([]int{-1}, len(s.hosts))
	partner[a], partner[b] = b, a
	samples, err := s.atOnce(ctx, partner)
	if err != nil {
		return sample{}, err
	}
	return samples[a], nil
}

// rate writes a bandwidth for people.
func rate(gbPerS float64) string {
	if gbPerS < 0.1 {
		return fmt.Sprintf("%.3g MB/s", gbPerS*1000)
	}
	return fmt.Sprintf("%.3g GB/s", gbPerS)
}
