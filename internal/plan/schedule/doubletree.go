package schedule

import "math/bits"

// doubleTreeSteps implements AllReduce with two binary trees, each of which reduces and then
// broadcasts half of the buffer. Inner nodes of one tree are leaves of the other, which balances
// the links (Sanders, Speck and Träff, "Two-tree algorithms for full bandwidth broadcast, reduction
// and scan", 2009). It takes 2·log2(n) hops, and the reduction order follows the trees.
func doubleTreeSteps(r int, s *Shape) (steps []Step) {
	n := s.Ranks
	var nodes [2]node
	for t := range nodes { // the second tree is the first shifted by one rank
		nd := &nodes[t]
		*nd = nodeOf((r+t)%n+1, n)
		rank := func(v int) int { return (v - 1 - t + n) % n }
		for i := range nd.children {
			nd.children[i] = rank(nd.children[i])
			steps = append(steps, Step{RecvReduce, nd.children[i], t, t + 1})
		}
		if nd.parent == 0 {
			nd.parent = -1
			steps = append(steps, Step{Finish, -1, t, t + 1})
		} else {
			nd.parent = rank(nd.parent)
			steps = append(steps, Step{Send, nd.parent, t, t + 1})
		}
	}
	for t, nd := range nodes {
		steps = nd.appendDown(steps, t)
	}
	return steps
}

// doubleTreeBroadcastSteps has the root send half of its buffer down each of two binary trees. See
// doubleTreeSteps.
func doubleTreeBroadcastSteps(r int, s *Shape) (steps []Step) {
	n := s.Ranks - 1 // the trees exclude the root
	for t := 0; t < 2 && n > 0; t++ {
		rank := func(v int) int { return ((v-1-t+n)%n + 1 + s.Root) % s.Ranks }
		if r == s.Root {
			steps = append(steps, Step{Send, rank(subtreeRoot(1, n)), t, t + 1})
			continue
		}
		nd := nodeOf(((r-s.Root+s.Ranks)%s.Ranks-1+t)%n+1, n)
		if nd.parent = rank(nd.parent); nd.isRoot {
			nd.parent = s.Root
		}
		for i := range nd.children {
			nd.children[i] = rank(nd.children[i])
		}
		steps = nd.appendDown(steps, t)
	}
	return steps
}

func twoChunks(*Shape) int { return 2 }

// A node is a position in a binary tree numbered in order from 1 to n. Odd positions are leaves.
type node struct {
	parent   int // for the root, 0 as a position and -1 as a rank
	isRoot   bool
	children []int
}

// appendDown appends steps that forward chunk from the parent to the children.
func (nd *node) appendDown(steps []Step, chunk int) []Step {
	if nd.parent >= 0 {
		steps = append(steps, Step{Recv, nd.parent, chunk, chunk + 1})
	}
	for _, c := range nd.children {
		steps = append(steps, Step{Send, c, chunk, chunk + 1})
	}
	return steps
}

// nodeOf returns the node at position v in a tree of n nodes.
func nodeOf(v, n int) (nd node) {
	lo, hi := 1, n
	for at := subtreeRoot(lo, hi); at != v; at = subtreeRoot(lo, hi) {
		if nd.parent = at; v < at {
			hi = at - 1
		} else {
			lo = at + 1
		}
	}
	nd.isRoot = nd.parent == 0
	if lo < v {
		nd.children = append(nd.children, subtreeRoot(lo, v-1))
	}
	if v < hi {
		nd.children = append(nd.children, subtreeRoot(v+1, hi))
	}
	return nd
}

// subtreeRoot returns the root of positions lo to hi, which has the most trailing zero bits.
func subtreeRoot(lo, hi int) int {
	if lo == hi {
		return lo
	}
	bit := bits.Len(uint((lo-1)^hi)) - 1 // highest bit in which hi differs from lo-1
	return hi >> bit << bit
}
