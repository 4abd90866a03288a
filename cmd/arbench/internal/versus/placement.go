package versus

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

// A placement holds the location that each rank reported. Times are compared only between equal
// placements.
type placement []workload.Location

// check returns an error if the ranks are not on the given number of hosts, or if two of them share a GPU
// although the host has enough of them.
func (p placement) check(wantHosts int, mayShareGPU bool) error {
	hosts := map[string]bool{}
	for rank, l := range p {
		hosts[l.Host] = true
		firstUser := slices.Index(p, l)
		if l.Memory != workload.HostMemory && firstUser < rank && !mayShareGPU {
			return fmt.Errorf("ranks %d and %d share %v; run at most one rank per GPU", firstUser, rank, l)
		}
	}
	if len(hosts) != wantHosts {
		return fmt.Errorf("the ranks are on %d distinct hosts, want %d; see --hosts", len(hosts), wantHosts)
	}
	return nil
}

// match returns an error for the first rank whose location differs from want. A nil placement, which
// belongs to a command that has not started, matches any other.
func (p placement) match(want placement) error {
	for rank := range min(len(p), len(want)) {
		if p[rank] != want[rank] {
			return fmt.Errorf("rank %d uses %v instead of %v", rank, p[rank], want[rank])
		}
	}
	return nil
}

// refusals describes the peer configurations whose placement differs from Ringo's.
func (r *Results) refusals() []string {
	var list []string
	for _, job := range r.jobs {
		for _, peer := range job {
			if peer.isPeer() {
				list = append(list, peer.mismatches(job)...)
			}
		}
	}
	return slices.Compact(list) // Ringo's configurations usually have the same placement
}

// mismatches describes how c's placement differs from that of each of Ringo's configurations in job.
func (c *contender) mismatches(job []*contender) []string {
	var list []string
	for _, own := range job {
		if own.library != ringo {
			continue
		}
		if err := c.placement.match(own.placement); err != nil {
			list = append(list, fmt.Sprintf("%v, %v is not comparable with Ringo: %v", c.job, c.Command, err))
		}
	}
	return list
}
