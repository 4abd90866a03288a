package links

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/bench"
)

// slowRatio is the fraction of the typical bandwidth below which a host or link is reported.
const slowRatio = 0.7

// findSlow describes unusually slow hosts and links, confirming each by measuring it again in
// isolation. It also returns the number of hosts checked; hosts alone in their rack are skipped.
//
// Only links within a rack count, because the others were measured while they shared an uplink.
func (p *prober) findSlow(ctx context.Context, m matrix) (found []string, compared int, err error) {
	s := &slowSearch{prober: p, links: m, isSlow: make([]bool, len(m))}
	var comparedBandwidths []float64
	for host := range m {
		gbPerS := p.intraRackBandwidth(m, host)
		s.hostBandwidth = append(s.hostBandwidth, gbPerS)
		if gbPerS > 0 {
			comparedBandwidths = append(comparedBandwidths, gbPerS)
		}
	}
	s.typical = bench.Median(comparedBandwidths)

	// Hosts come first, so that the links of a slow host are not reported as well.
	for host := range m {
		if err := s.checkHost(ctx, host); err != nil {
			return nil, 0, err
		}
	}
	for a := range m {
		for b := a + 1; b < len(m); b++ {
			if err := s.checkLink(ctx, a, b); err != nil {
				return nil, 0, err
			}
		}
	}
	return s.found, len(comparedBandwidths), nil
}

// intraRackBandwidth returns the median bandwidth of host's links within its rack, or 0 if it has none.
func (p *prober) intraRackBandwidth(m matrix, host int) float64 {
	var gbPerS []float64
	for other, s := range m[host] {
		if s.measured() && p.sameRack(host, other) {
			gbPerS = append(gbPerS, s.gbPerS)
		}
	}
	return bench.Median(gbPerS)
}

// slowSearch is the state of findSlow. Bandwidths are in GB/s.
type slowSearch struct {
	*prober
	links         matrix
	hostBandwidth []float64 // by host; see intraRackBandwidth
	typical       float64   // the median of those that are not 0

	isSlow []bool // by host
	found  []string
}

// checkHost reports host if most of its links are slow, and the link to a healthy neighbor is slow again.
func (s *slowSearch) checkHost(ctx context.Context, host int) error {
	threshold := slowRatio * s.typical
	if gbPerS := s.hostBandwidth[host]; gbPerS == 0 || gbPerS >= threshold {
		return nil
	}

	healthy := -1
	for other, gbPerS := range s.hostBandwidth {
		if s.sameRack(host, other) && gbPerS >= threshold {
			healthy = other
		}
	}
	if healthy < 0 { // the fault could be at either end of any link
		return nil
	}

	gbPerS, err := s.measureAlone(ctx, host, healthy)
	if err != nil {
		return err
	}
	if gbPerS < threshold {
		s.isSlow[host] = true
		s.found = append(s.found, fmt.Sprintf("host %s: %s (typical: %s)", s.hosts[host].name, formatRate(gbPerS), formatRate(s.typical)))
	}
	return nil
}

// checkLink reports the link between a and b if it is twice found to be slow for these hosts.
func (s *slowSearch) checkLink(ctx context.Context, a, b int) error {
	link := s.links[a][b]
	hostIsSlow := s.isSlow[a] || s.isSlow[b]
	if hostIsSlow || !link.measured() || !s.sameRack(a, b) {
		return nil
	}
	typical := min(s.hostBandwidth[a], s.hostBandwidth[b])
	if link.gbPerS >= slowRatio*typical {
		return nil
	}

	gbPerS, err := s.measureAlone(ctx, a, b)
	if err != nil {
		return err
	}
	if gbPerS < slowRatio*typical {
		s.found = append(s.found, fmt.Sprintf("link between %s and %s: %s (typical for these hosts: %s)",
			s.hosts[a].name, s.hosts[b].name, formatRate(gbPerS), formatRate(typical)))
	}
	return nil
}

// measureAlone returns the bandwidth between hosts a and b while all others are idle.
func (p *prober) measureAlone(ctx context.Context, a, b int) (gbPerS float64, err error) {
	partner := newPairing(len(p.hosts))
	partner.connect(a, b)
	samples, err := p.measurePairs(ctx, partner)
	if err != nil {
		return 0, err
	}
	return samples[a].gbPerS, nil
}

// formatRate formats a bandwidth in MB/s or GB/s.
func formatRate(gbPerS float64) string {
	if gbPerS < 0.1 {
		return fmt.Sprintf("%.3g MB/s", gbPerS*1000)
	}
	return fmt.Sprintf("%.3g GB/s", gbPerS)
}
