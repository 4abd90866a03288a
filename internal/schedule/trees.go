package schedule

import "math/bits"

// Trees returns the AllReduce of n ranks over two binary trees at once: each adds and spreads one half of the buffer, and the ranks
// that pass on much in one are leaves of the other, so that all links work (Sanders, Speck and Träff, "Two-tree algorithms for full
// bandwidth broadcast, reduction and scan", 2009). It takes log2(n) hops up and as many down. The order of additions follows the
// trees. It panics when n < 1.
func Trees(n int) Plan { return planOf(AllReduce, "double-tree", n, 0) }

func doubleTreeSteps(r int, s *Shape) (steps []Step) {
	n := s.Ranks
	var nodes [2]node
	for t := range nodes { // the second tree is the first, moved on by one rank
		p := &nodes[t]
		*p = nodeOf((r+t)%n+1, n)
		rank := func(v int) int { return (v - 1 - t + n) % n }
		for i := range p.children {
			p.children[i] = rank(p.children[i])
			steps = append(steps, Step{RecvReduce, p.children[i], t, t + 1})
		}
		if p.parent == 0 {
			p.parent = -1
			steps = append(steps, Step{Finish, -1, t, t + 1})
		} else {
			p.parent = rank(p.parent)
			steps = append(steps, Step{Send, p.parent, t, t + 1})
		}
	}
	for t, p := range nodes {
		steps = p.appendDown(steps, t)
	}
	return steps
}

// TreesBroadcast returns the Broadcast of n ranks over two binary trees at once, see [Trees]: root sends a half to the top of each.
// It panics when n < 1.
func TreesBroadcast(n, root int) Plan { return planOf(Broadcast, "double-tree", n, root) }

func doubleTreeBroadcastSteps(r int, s *Shape) (steps []Step) {
	n := s.Ranks - 1 // in the trees
	for t := 0; t < 2 && n > 0; t++ {
		rank := func(v int) int { return ((v-1-t+n)%n + 1 + s.Root) % s.Ranks }
		if r == s.Root {
			steps = append(steps, Step{Send, rank(subtreeRoot(1, n)), t, t + 1})
			continue
		}
		p := nodeOf(((r-s.Root+s.Ranks)%s.Ranks-1+t)%n+1, n)
		if p.parent = rank(p.parent); p.isRoot {
			p.parent = s.Root
		}
		for i := range p.children {
			p.children[i] = rank(p.children[i])
		}
		steps = p.appendDown(steps, t)
	}
	return steps
}

func twoChunks(*Shape) int { return 2 }

// node is a place from 1 to n in a binary tree whose places are numbered from left to right: odd ones are leaves.
type node struct {
	parent   int // 0 or -1: none
	isRoot   bool
	children []int
}

// appendDown appends a chunk's way from the parent to the children.
func (p *node) appendDown(steps []Step, chunk int) []Step {
	if p.parent >= 0 {
		steps = append(steps, Step{Recv, p.parent, chunk, chunk + 1})
	}
	for _, c := range p.children {
		steps = append(steps, Step{Send, c, chunk, chunk + 1})
	}
	return steps
}

// nodeOf finds place v of n, from the top down.
func nodeOf(v, n int) (p node) {
	lo, hi := 1, n
	for at := subtreeRoot(lo, hi); at != v; at = subtreeRoot(lo, hi) {
		if p.parent = at; v < at {
			hi = at - 1
		} else {
			lo = at + 1
		}
	}
	p.isRoot = p.parent == 0
	if lo < v {
		p.children = append(p.children, subtreeRoot(lo, v-1))
	}
	if v < hi {
		p.children = append(p.children, subtreeRoot(v+1, hi))
	}
	return p
}

// subtreeRoot is the top of the subtree of the places lo to hi: the one that most powers of two divide.
func subtreeRoot(lo, hi int) int {
	if lo == hi {
		return lo
	}
	bit := bits.Len(uint((lo-1)^hi)) - 1 // the highest in which hi differs from what comes before lo
	return hi >> bit << bit
}
