package placement

import (
	"cmp"
	"slices"
	"strings"
)

// Order returns the ranks in an optimal ring order, which enters and leaves each domain once. It
// returns rank order if that already has this property.
//
// The ranks keep their numbers, because programs tie their data and checkpoints to them. The order determines
// how floating-point sums are rounded, so it depends only on the locations, and never on a measured time.
func Order(t *Topology, p Placement) []int {
	return depthFirst(len(p), len(t.levels), func(depth, rank int) int {
		return int(t.domains[len(t.levels)-1-depth][p[rank]])
	})
}

// OrderLocations is like [Order] but needs only each rank's location: a slash-separated path from
// the outermost domain to the node.
func OrderLocations(locations []string) []int {
	domains := numberDomains(locations)
	return depthFirst(len(locations), len(domains), func(depth, rank int) int { return domains[depth][rank] })
}

// numberDomains returns the domain of each rank at each depth, where 0 is outermost. A domain is a prefix
// of a location, and those of one depth are numbered from 0.
func numberDomains(locations []string) [][]int {
	depths := 0
	for _, location := range locations {
		depths = max(depths, strings.Count(location, "/")+1)
	}

	domains := make([][]int, depths)
	for depth := range domains {
		numbers := map[string]int{}
		for _, location := range locations {
			domain := locationPrefix(location, depth+1)
			if _, ok := numbers[domain]; !ok {
				numbers[domain] = len(numbers)
			}
			domains[depth] = append(domains[depth], numbers[domain])
		}
	}
	return domains
}

// sequence returns the numbers from 0 to n-1.
func sequence(n int) []int {
	numbers := make([]int, n)
	for i := range numbers {
		numbers[i] = i
	}
	return numbers
}

// depthFirst orders ranks so that the members of each domain are adjacent. domain returns a rank's
// domain at a depth, where 0 is outermost. Domains are sorted by their lowest rank, so that the
// ring changes little when one rank moves.
func depthFirst(ranks, depths int, domain func(depth, rank int) int) []int {
	order := sequence(ranks)

	first := make([]map[int]int, depths) // the first rank of each domain
	contiguous := true
	for d := range first {
		first[d] = map[int]int{}
		entered := 0
		for rank := range ranks {
			if _, ok := first[d][domain(d, rank)]; !ok {
				first[d][domain(d, rank)] = rank
			}
			if domain(d, rank) != domain(d, (rank+1)%ranks) {
				entered++
			}
		}

		// The ring in rank order enters each domain once, or never if there is only one.
		domains := len(first[d])
		if domains > 1 && entered != domains {
			contiguous = false
		}
	}

	if contiguous {
		return order
	}

	slices.SortFunc(order, func(a, b int) int {
		for d := range first {
			if c := cmp.Compare(first[d][domain(d, a)], first[d][domain(d, b)]); c != 0 {
				return c
			}
		}
		return cmp.Compare(a, b)
	})
	return order
}

// Crossings returns, for each level, the number of ring edges that connect different domains of
// that level. A nil order means rank order.
func (t *Topology) Crossings(p Placement, order []int) []int {
	crossed := make([]int, len(t.levels))
	for i := range p {
		from, to := i, (i+1)%len(p)
		if order != nil {
			from, to = order[from], order[to]
		}
		for level := range t.sharedLevel(p[from], p[to]) {
			crossed[level]++
		}
	}
	return crossed
}
