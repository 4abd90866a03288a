package placement

import (
	"cmp"
	"encoding/binary"
	"slices"
	"strconv"
	"strings"
)

// A shape lists the nodes of a placement in ring order, without their identities. Placements with
// the same shape have the same cost.
type shape []shapeNode

type shapeNode struct {
	ranks int
	nics  int // NICs in use: at most one per rank
	level int // innermost level shared with the previous node; 0 for the first node
}

// shapeOf returns the shape of p and the indexes of its nodes.
func (t *Topology) shapeOf(p Placement) (s shape, nodes []int) {
	// Make the nodes of each domain adjacent: compare two nodes by the outermost domains that differ.
	sorted := slices.Clone(p)
	slices.SortFunc(sorted, func(u, v int) int {
		differing := max(t.sharedLevel(u, v)-1, 0) // level 0 if u and v are the same node
		domains := t.domains[differing]
		return int(domains[u] - domains[v])
	})

	for i, n := range sorted {
		previous := sorted[max(i-1, 0)] // the first node is its own predecessor, which gives level 0
		if i == 0 || n != previous {
			s = append(s, shapeNode{level: t.sharedLevel(previous, n)})
			nodes = append(nodes, n)
		}

		last := &s[len(s)-1]
		last.ranks++
		last.nics = min(last.ranks, t.nics(n))
	}
	return s, nodes
}

// spanning returns a typical shape for a job that is spread over one domain of level, and does not share a
// smaller one. For the level "block", for example, the ranks are in one block but in at least two racks.
// Apart from that, they are packed as tightly as the largest nodes and domains of t allow.
func (t *Topology) spanning(level, ranks int) shape {
	largest := t.largestNode()

	// pack appends ranks in one domain of level, with at most limit in each subdomain. shared is the
	// level that their first node shares with the previous one.
	var s shape
	var pack func(level, ranks, limit, shared int)
	pack = func(level, ranks, limit, shared int) {
		if level == 0 {
			s = append(s, shapeNode{ranks: ranks, nics: min(ranks, t.nics(largest)), level: shared})
			return
		}

		perSubdomain := max(1, min(limit, t.maxSlots[level-1]))
		for left := ranks; left > 0; left -= perSubdomain {
			pack(level-1, min(left, perSubdomain), perSubdomain, shared)
			shared = level // each further subdomain shares only this domain with the one before it
		}
	}

	// If the ranks would fit in one subdomain, force them into two by allowing only half of them in each. If
	// they need several nodes, round that half up to whole nodes.
	limit := ranks
	if level > 0 && ranks <= t.maxSlots[level-1] {
		limit = (ranks + 1) / 2
		if slots := t.maxSlots[0]; ranks > slots {
			limit = (limit + slots - 1) / slots * slots // rounded up to a multiple of slots
		}
	}

	pack(level, ranks, limit, 0)
	return s
}

// realize returns a topology with the costs of t and only the nodes of s, and a placement that fills them in order.
func (t *Topology) realize(s shape) (*Topology, Placement) {
	var p Placement
	nodes := make([]Node, len(s))
	domains := make([]int, len(t.levels)) // of the current node, by level
	for i, n := range s {
		// The node starts a new domain at each level below the one that it shares with its predecessor.
		for level := range n.level {
			domains[level]++
		}

		var path []string // outermost first, without the cluster and the node
		for level := len(t.levels) - 2; level > 0; level-- {
			path = append(path, strconv.Itoa(domains[level]))
		}
		nodes[i] = Node{Name: strconv.Itoa(i), Location: strings.Join(path, "/"), Slots: n.ranks, NICs: n.nics}
		p = append(p, slices.Repeat([]int{i}, n.ranks)...)
	}

	example := &Topology{levels: t.levels, nodes: nodes, cache: t.cache}
	example.indexDomains()
	return example, p
}

// largestNode returns the index of the first node with the most slots.
func (t *Topology) largestNode() int {
	return slices.IndexFunc(t.nodes, func(n Node) bool { return n.Slots == t.maxSlots[0] })
}

// commonLevel returns the innermost level that contains all nodes.
func (s shape) commonLevel() (level int) {
	for _, n := range s {
		level = max(level, n.level)
	}
	return level
}

// domains returns the index of each rank's domain at level.
func (s shape) domains(level int) (domains []int) {
	domain := 0
	for _, n := range s {
		if n.level > level {
			domain++
		}
		for range n.ranks {
			domains = append(domains, domain)
		}
	}
	return domains
}

// mostNICs returns the numbers of NICs in use in the two domains that have the most, given the domain of each rank. If
// there is only one domain, it returns that domain's number twice.
func (s shape) mostNICs(domains []int) (most, second int) {
	nics := make([]int, len(s))
	rank := 0
	for _, n := range s {
		nics[domains[rank]] += n.nics
		rank += n.ranks
	}

	for _, n := range nics {
		second = max(second, min(most, n))
		most = max(most, n)
	}
	return most, cmp.Or(second, most)
}

// key encodes s for use as a map key.
func (s shape) key() string {
	b := make([]byte, 0, 3*len(s))
	for _, n := range s {
		for _, x := range [...]int{n.ranks, n.nics, n.level} {
			b = binary.AppendUvarint(b, uint64(x))
		}
	}
	return string(b)
}
