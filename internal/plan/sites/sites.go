// Package sites divides hosts into sites, such as zones or buildings, by their round-trip times. It performs no I/O.
package sites

import (
	"cmp"
	"slices"
	"time"
)

// A Link is the measured round-trip time between two hosts, which are numbered from 0.
type Link struct {
	A, B      int
	RoundTrip time.Duration
}

// gaps lists the thresholds that separate sites. A round trip meets one if it is at least factor times as long
// as a round trip within a site, and longer by at least excess. For example, 0.1 ms and 0.5 ms show two sites,
// but 0.1 ms and 0.3 ms do not.
var gaps = []struct {
	factor float64
	excess time.Duration
}{
	// The tiers of one data center differ by less, and the zones of a cloud region by more.
	{factor: 2, excess: 300 * time.Microsecond},
	// A busy host rarely delays all its answers this much, so a smaller factor suffices if all links are long.
	{factor: 1.25, excess: 4 * time.Millisecond},
}

// Find returns the site of each host, numbered from 0 in order of appearance, or nil if there is only one site.
// The links need not cover all pairs, but the result is nil unless they connect all hosts. Those without a
// positive time are ignored.
//
// It starts with one site per host, and merges sites along the shortest links first. It stops at the first link
// that is distinctly longer than the previous one; see gaps. Noise only ever lengthens a round trip, so it can
// split a real site only if it affects every link between the two parts.
func Find(hosts int, links []Link) []int {
	tree := spanningTree(hosts, links)
	if len(tree) != hosts-1 {
		return nil
	}

	joined := newPartition(hosts)
	for i, l := range tree {
		if i > 0 && isDistinctlyLonger(l.RoundTrip, tree[i-1].RoundTrip) {
			return joined.numbers()
		}
		joined.join(l.A, l.B)
	}
	return nil
}

func isDistinctlyLonger(long, short time.Duration) bool {
	for _, gap := range gaps {
		if float64(long) >= gap.factor*float64(short) && long-short >= gap.excess {
			return true
		}
	}
	return false
}

// spanningTree returns the shortest links that connect the hosts, in ascending order (Kruskal's algorithm).
func spanningTree(hosts int, links []Link) []Link {
	byRoundTrip := func(a, b Link) int { return cmp.Compare(a.RoundTrip, b.RoundTrip) }
	joined := newPartition(hosts)

	var tree []Link
	for _, l := range slices.SortedFunc(slices.Values(links), byRoundTrip) {
		if l.RoundTrip > 0 && joined.join(l.A, l.B) {
			tree = append(tree, l)
		}
	}
	return tree
}

// Crossings returns how often a ring passes from one site to another. ring lists the sites in the order of the ring.
func Crossings(ring []int) int {
	crossings := 0
	for i, site := range ring {
		if site != ring[(i+1)%len(ring)] {
			crossings++
		}
	}
	return crossings
}

// Count returns the number of sites. ring lists the site of each host, in the order of the ring. Sites with a single host
// do not count, because that host may only have been slow to answer.
func Count(ring []int) int {
	distinct := slices.Compact(slices.Sorted(slices.Values(withoutSingleHosts(ring))))
	return len(distinct)
}

// Interleaved reports whether a ring enters some site more than once. It considers the same sites as Count.
func Interleaved(ring []int) bool { return Crossings(withoutSingleHosts(ring)) > Count(ring) }

// Agree reports whether two divisions of the hosts are the same, apart from their numbering. ring holds the
// measured site of each host, and labeled the site that its location names, in the same order. Like Count, it
// ignores measured sites with a single host.
func Agree(ring, labeled []int) bool {
	sizes := sizesOf(ring)
	labelOf := map[int]int{} // by site
	siteOf := map[int]int{}  // by label

	for host, site := range ring {
		if sizes[site] == 1 {
			continue
		}

		label := labeled[host]
		if _, known := labelOf[site]; !known {
			labelOf[site] = label
		}
		if _, known := siteOf[label]; !known {
			siteOf[label] = site
		}
		if labelOf[site] != label || siteOf[label] != site {
			return false
		}
	}
	return true
}

// withoutSingleHosts returns a copy of ring without the sites that have only one host.
func withoutSingleHosts(ring []int) []int {
	sizes := sizesOf(ring)
	isSingle := func(site int) bool { return sizes[site] == 1 }
	return slices.DeleteFunc(slices.Clone(ring), isSingle)
}

// sizesOf returns the number of hosts in each site.
func sizesOf(ring []int) map[int]int {
	sizes := map[int]int{}
	for _, site := range ring {
		sizes[site]++
	}
	return sizes
}

// A partition is a disjoint-set forest. It holds the parent of each host, or the host itself for a root.
type partition []int

func newPartition(hosts int) partition {
	p := make(partition, hosts)
	for host := range p {
		p[host] = host
	}
	return p
}

func (p partition) root(host int) int {
	for p[host] != host {
		p[host] = p[p[host]]
		host = p[host]
	}
	return host
}

// join merges the sets of a and b, and reports whether they were different.
func (p partition) join(a, b int) bool {
	rootA, rootB := p.root(a), p.root(b)
	p[rootA] = rootB
	return rootA != rootB
}

// numbers returns the set of each host, numbered in order of appearance.
func (p partition) numbers() []int {
	byRoot := map[int]int{}
	numbers := make([]int, len(p))
	for host := range p {
		root := p.root(host)
		if _, seen := byRoot[root]; !seen {
			byRoot[root] = len(byRoot)
		}
		numbers[host] = byRoot[root]
	}
	return numbers
}
