package schedule

import (
	"fmt"
	"slices"
	"strings"
)

// A hostPosition locates a rank among the hosts.
type hostPosition struct {
	*Shape
	*Sharding
	rank  int
	host  int   // index in Hosts
	local []int // ranks on the same host
	index int   // of rank in local
}

func positionOf(r int, s *Shape) hostPosition {
	host := s.hostOf(r)
	return hostPosition{
		Shape:    s,
		Sharding: s.sharding,
		rank:     r,
		host:     host,
		local:    s.Hosts[host],
		index:    slices.Index(s.Hosts[host], r),
	}
}

// hostOf returns the index in s.Hosts of the host of rank r. checkHosts guarantees that there is one.
func (s *Shape) hostOf(r int) int {
	return slices.IndexFunc(s.Hosts, func(ranks []int) bool { return slices.Contains(ranks, r) })
}

// hostAt returns the host at distance d around the ring, for d >= -len(p.Hosts).
func (p *hostPosition) hostAt(d int) int {
	return (p.host + d + len(p.Hosts)) % len(p.Hosts)
}

// ChainOfHosts returns s.Hosts in the order in which the data of c, a Broadcast or a Reduce, passes through them. All
// hierarchical algorithms of these collectives number the hosts in this order, and reduce in it.
//
// A Broadcast starts at the root's host and follows the ring, but visits all hosts of a site before it leaves that
// site. For example, if hosts 0 to 2 are in one site and hosts 3 to 5 in another, a Broadcast from host 1 takes the
// path 1, 2, 0, 3, 4, 5. The ring alone would cross between the sites a second time, from host 5 to host 0.
//
// A Reduce takes the reverse path. It ignores a [TimedSite], because its result must be the same in every run.
func (s *Shape) ChainOfHosts(c Collective) [][]int {
	sites := s.Sites
	if c.Reduces() && sites != nil && strings.HasPrefix(sites[0], TimedSite) {
		sites = nil
	}

	// The members of each site are in the order of their first hosts, so the root's host stays first.
	ring := rotated(s.Hosts, s.hostOf(s.rootPosition()))
	chain := make([][]int, len(ring))
	for i, host := range newSiteTree(ring, sites).root.appendHosts(nil) {
		chain[i] = ring[host]
	}

	if c.Reduces() {
		slices.Reverse(chain)
	}
	return chain
}

// LargestHost returns the number of ranks on the largest host.
func (s *Shape) LargestHost() int {
	_, largest := sizeRange(s.Hosts)
	return largest
}

// TwoRanksPerHost assigns n ranks to hosts in pairs. If n is odd, the last host has one rank.
func TwoRanksPerHost(n int) [][]int {
	var hosts [][]int
	for r := range n {
		if r%2 == 0 {
			hosts = append(hosts, nil)
		}
		hosts[r/2] = append(hosts[r/2], r)
	}
	return hosts
}

// checkHosts verifies that s.Hosts lists every rank once, ascending within each host, and that the rails and
// sites are those of as many ranks. It sets s.Ranks.
func checkHosts(s *Shape) error {
	ranks := 0
	for _, host := range s.Hosts {
		if len(host) == 0 || !slices.IsSorted(host) {
			return fmt.Errorf("schedule: host has ranks %v, want a non-empty ascending list", host)
		}
		ranks += len(host)
	}

	seen := make([]bool, ranks)
	for _, host := range s.Hosts {
		for _, r := range host {
			if r < 0 || r >= ranks || seen[r] {
				return fmt.Errorf("schedule: hosts must list each rank from 0 to %d once; rank %d is repeated or out of range",
					ranks-1, r)
			}
			seen[r] = true
		}
	}

	contradictsRanks := s.Ranks != 0 && s.Ranks != ranks
	if ranks == 0 || contradictsRanks {
		return fmt.Errorf("schedule: hosts list %d ranks, want %d", ranks, s.Ranks)
	}
	if s.Rails != nil && len(s.Rails) != ranks {
		return fmt.Errorf("schedule: got the rails of %d ranks, want %d", len(s.Rails), ranks)
	}
	if s.Sites != nil && len(s.Sites) != ranks {
		return fmt.Errorf("schedule: got the sites of %d ranks, want %d", len(s.Sites), ranks)
	}
	s.Ranks = ranks
	return nil
}

// checkConsecutiveHosts is like checkHosts but also requires consecutive ranks on each host. It
// sorts the hosts by rank.
func checkConsecutiveHosts(s *Shape) error {
	if err := checkHosts(s); err != nil {
		return err
	}

	s.Hosts = slices.Clone(s.Hosts) // the caller keeps its order
	slices.SortFunc(s.Hosts, func(a, b []int) int { return a[0] - b[0] })
	for _, ranks := range s.Hosts {
		first, last := ranks[0], ranks[len(ranks)-1]
		if last-first+1 != len(ranks) {
			return fmt.Errorf("schedule: cannot reduce in rank order: host has non-consecutive ranks %v", ranks)
		}
	}
	return nil
}
