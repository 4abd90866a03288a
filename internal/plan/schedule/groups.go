package schedule

import (
	"cmp"
	"slices"
)

// A Place locates a rank within its host. The numbers are compared only with those of the same host.
type Place struct {
	Socket int
	Cache  int // the last-level cache, within the socket
}

// MaxFanout is the most subgroups that a group of a [GroupTree] has. It is the number of cores that
// share a last-level cache on most AMD processors.
const MaxFanout = 8

// A Boundary is the outermost thing that separates two ranks.
type Boundary uint8

// The boundaries, from the cheapest to cross to the most expensive.
const (
	NoBoundary Boundary = iota // the ranks share a cache
	CacheBoundary
	SocketBoundary
	HostBoundary
)

// A GroupTree groups the ranks by host, socket and last-level cache, like the xhc component of Open MPI.
// The leaves are single ranks. With two sockets of two caches:
//
//	                0-15                   SocketBoundary
//	       0-7               8-15          CacheBoundary
//	  0-3       4-7     8-11      12-15    NoBoundary
//	0 1 2 3   4 5 6 7   8 9 …     12 13 …
//
// A level that divides nothing is left out. One that would have more than [MaxFanout] subgroups becomes
// several, so the work of a rank grows only with the logarithm of the number of ranks.
type GroupTree struct {
	root   *group
	leaves []*group // by rank
	width  int      // the largest fanout of a group that has leaves
}

// A group is a node of a GroupTree.
type group struct {
	parent    *group
	subgroups []*group // nil in a leaf
	boundary  Boundary // between the subgroups
	rank      int      // of a leaf
}

// NewGroupTree returns the tree of s, which must be valid.
func NewGroupTree(s *Shape) *GroupTree {
	t := &GroupTree{leaves: make([]*group, s.Ranks), width: 1}
	places := s.Places
	if places == nil {
		places = make([]Place, s.Ranks)
	}
	hosts := s.Hosts
	if hosts == nil {
		hosts = [][]int{allRanks(s.Ranks)}
	}

	var hostGroups []*group
	for _, ranks := range hosts {
		hostGroups = append(hostGroups, t.addHost(ranks, places))
	}
	t.root = join(hostGroups, HostBoundary)

	for _, leaf := range t.leaves {
		if g := leaf.parent; g != nil {
			t.width = max(t.width, len(g.subgroups))
		}
	}
	return t
}

// addHost adds the leaves for the ranks of a host, and returns their group.
func (t *GroupTree) addHost(ranks []int, places []Place) *group {
	var sockets []*group
	for _, inSocket := range divideBy(ranks, func(rank int) int { return places[rank].Socket }) {
		var caches []*group
		for _, inCache := range divideBy(inSocket, func(rank int) int { return places[rank].Cache }) {
			var leaves []*group
			for _, rank := range inCache {
				t.leaves[rank] = &group{rank: rank}
				leaves = append(leaves, t.leaves[rank])
			}
			caches = append(caches, join(leaves, NoBoundary))
		}
		sockets = append(sockets, join(caches, CacheBoundary))
	}
	return join(sockets, SocketBoundary)
}

// divideBy returns the sets of ranks with equal keys, in ascending order of the keys.
func divideBy(ranks []int, key func(rank int) int) [][]int {
	byKey := func(a, b int) int { return cmp.Compare(key(a), key(b)) }

	var sets [][]int
	for _, rank := range slices.SortedStableFunc(slices.Values(ranks), byKey) {
		if len(sets) == 0 || key(sets[len(sets)-1][0]) != key(rank) {
			sets = append(sets, nil)
		}
		sets[len(sets)-1] = append(sets[len(sets)-1], rank)
	}
	return sets
}

// join returns a group that contains the given ones, with as many levels as MaxFanout requires.
func join(groups []*group, boundary Boundary) *group {
	for len(groups) > 1 {
		parents := make([]*group, (len(groups)+MaxFanout-1)/MaxFanout)
		for i := range parents {
			first, count := share(len(groups), len(parents), i)
			parents[i] = &group{subgroups: groups[first : first+count], boundary: boundary}
			for _, g := range parents[i].subgroups {
				g.parent = parents[i]
			}
		}
		groups = parents
	}
	return groups[0]
}

// A Level describes one group of a GroupTree.
type Level struct {
	Fanout   int      // the number of subgroups
	Boundary Boundary // between them
}

// Levels describes the groups that contain rank, from the innermost to the outermost.
func (t *GroupTree) Levels(rank int) []Level {
	var levels []Level
	for g := t.leaves[rank].parent; g != nil; g = g.parent {
		levels = append(levels, Level{Fanout: len(g.subgroups), Boundary: g.boundary})
	}
	return levels
}

// path returns the groups that contain rank, from its leaf to the root.
func (t *GroupTree) path(rank int) []*group {
	var path []*group
	for g := t.leaves[rank]; g != nil; g = g.parent {
		path = append(path, g)
	}
	return path
}

// owner returns the rank that represents g for a chunk. That is holder if g contains it; holder may be
// noRank. The owner of a group also owns its subgroup, so a chunk enters or leaves a group only once.
func (t *GroupTree) owner(g *group, chunk, holder int) int {
	if holder != noRank && g.contains(t.leaves[holder]) {
		return holder
	}

	for g.subgroups != nil {
		// Consecutive chunks go to consecutive subgroups. Above the innermost level, the rotation advances
		// by one more after every width chunks. Otherwise the same rank of a subgroup would get them all.
		turn := chunk
		if first := g.subgroups[0]; first.subgroups != nil {
			turn += chunk / t.width
		}
		g = g.subgroups[turn%len(g.subgroups)]
	}
	return g.rank
}

// contains reports whether inner is g or a descendant of it.
func (g *group) contains(inner *group) bool {
	for inner != nil && inner != g {
		inner = inner.parent
	}
	return inner != nil
}
