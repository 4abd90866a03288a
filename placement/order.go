package placement

import (
	"cmp"
	"slices"
	"strings"
)

// Order is the order of the ranks around a ring that costs least: it enters and leaves each domain once. Ranks keep their
// numbers; only their positions on the ring move. By rank, if that costs no more.
func Order(t *Topology, p Placement) []int {
	return depthFirst(len(p), len(t.levels), func(depth, rank int) int {
		return int(t.domains[len(t.levels)-1-depth][p[rank]])
	})
}

// OrderLocations is like Order for ranks of which only the places are known: domains from the outermost to the node, separated by
// slashes.
func OrderLocations(locations []string) []int {
	depth, numbers := 0, map[string]int{}
	for _, p := range locations {
		depth = max(depth, strings.Count(p, "/")+1)
	}
	domains := make([][]int, len(locations)) // by rank and depth
	for rank, location := range locations {
		domains[rank] = make([]int, depth)
		for d := range depth {
			domain := locationPrefix(location, d+1)
			n, ok := numbers[domain]
			if !ok {
				n = len(numbers)
				numbers[domain] = n
			}
			domains[rank][d] = n
		}
	}
	return depthFirst(len(locations), depth, func(d, rank int) int { return domains[rank][d] })
}

// depthFirst orders ranks so that those of each domain follow one another. domain is a rank's domain at a depth, from
// the outermost. Domains come in the order of their first ranks, so that the ring changes little when a rank moves.
func depthFirst(ranks, depths int, domain func(depth, rank int) int) []int {
	order := make([]int, ranks)
	for i := range order {
		order[i] = i
	}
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
		contiguous = contiguous && (entered == len(first[d]) || len(first[d]) == 1)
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

// Crossings counts the ring's edges between domains of each level: at index i those whose ends are in different domains
// of level i.
func (t *Topology) Crossings(p Placement, order []int) []int {
	crossed := make([]int, len(t.levels))
	for i := range p {
		u, v := p[i], p[(i+1)%len(p)]
		if order != nil {
			u, v = p[order[i]], p[order[(i+1)%len(p)]]
		}
		for level := range t.sharedLevel(u, v) {
			crossed[level]++
		}
	}
	return crossed
}
