package schedule

import "math/bits"

// doubleTreeSteps implements AllReduce with two binary trees, each of which reduces and then
// broadcasts half of the buffer. Inner nodes of one tree are leaves of the other, which balances
// the links (Sanders, Speck and Träff, "Two-tree algorithms for full bandwidth broadcast, reduction
// and scan", 2009). It takes 2·log2(n) hops, and the reduction order follows the trees.
//
// With six ranks:
//
//	  chunk 0          chunk 1
//	      3                2
//	    /   \            /   \
//	  1       5        0       4
//	 / \     /        / \     /
//	0   2   4        5   1   3
func doubleTreeSteps(r int, s *Shape) []Step {
	var nodes [2]treeNode
	for chunk := range nodes {
		tree := binaryTree{ranks: s.Ranks, size: s.Ranks, shift: chunk}
		nodes[chunk] = tree.nodeOf(r)
	}

	var steps []Step
	for chunk, nd := range nodes {
		steps = nd.appendUp(steps, chunk)
	}
	for chunk, nd := range nodes {
		steps = nd.appendDown(steps, chunk)
	}
	return steps
}

// doubleTreeBroadcastSteps has the root send half of its buffer down each of two binary trees, which
// consist of the other ranks. See doubleTreeSteps.
func doubleTreeBroadcastSteps(r int, s *Shape) []Step {
	if s.Ranks == 1 {
		return nil
	}

	var steps []Step
	for chunk := range 2 {
		tree := binaryTree{ranks: s.Ranks, first: s.Root + 1, size: s.Ranks - 1, shift: chunk}
		if r == s.Root {
			steps = append(steps, Step{Send, tree.top(), chunk, chunk + 1})
			continue
		}

		nd := tree.nodeOf(r)
		if nd.parent == noRank {
			nd.parent = s.Root
		}
		steps = nd.appendDown(steps, chunk)
	}
	return steps
}

// DoubleTreeHops returns the hops of a chain that takes as long to fill as the trees of a Broadcast on so many ranks.
// The root sends a window of four messages to the first tree before it turns to the second, and a rank passes each
// message to two children. After the root has finished, the second tree thus needs the time of five more messages
// for its first two levels, and of two for each further level.
func DoubleTreeHops(ranks int) int {
	levels := bits.Len(uint(ranks - 1))
	return 2*levels + 2
}

func twoChunks(*Shape) int { return 2 }

// A binaryTree places consecutive ranks at the positions 1 to size of a binary search tree. Of any
// range of positions, the one with the most trailing zero bits is above the others. Odd positions
// are therefore leaves, and shifting the ranks by one position exchanges leaves and inner nodes.
type binaryTree struct {
	ranks int // the world size, at which ranks wrap around
	first int // the first rank in the tree
	size  int // the number of ranks in the tree
	shift int // 0 or 1; the first rank is at position 1+shift
}

// position returns the position of rank r.
func (t binaryTree) position(r int) int {
	i := (r - t.first + t.ranks) % t.ranks
	return (i+t.shift)%t.size + 1
}

// rank returns the rank at a position.
func (t binaryTree) rank(position int) int {
	i := (position - 1 - t.shift + t.size) % t.size
	return (t.first + i) % t.ranks
}

// top returns the rank that has no parent.
func (t binaryTree) top() int { return t.rank(subtreeRoot(1, t.size)) }

// nodeOf returns the node of rank r.
func (t binaryTree) nodeOf(r int) treeNode {
	v := t.position(r)
	nd := treeNode{parent: noRank}

	// Descend from the top until the positions lo to hi are the subtree of v.
	lo, hi := 1, t.size
	for at := subtreeRoot(lo, hi); at != v; at = subtreeRoot(lo, hi) {
		nd.parent = t.rank(at)
		if v < at {
			hi = at - 1
		} else {
			lo = at + 1
		}
	}

	if lo < v {
		nd.children = append(nd.children, t.rank(subtreeRoot(lo, v-1)))
	}
	if v < hi {
		nd.children = append(nd.children, t.rank(subtreeRoot(v+1, hi)))
	}
	return nd
}

// subtreeRoot returns the root of positions lo to hi, which has the most trailing zero bits.
func subtreeRoot(lo, hi int) int {
	if lo == hi {
		return lo
	}
	// The highest bit in which hi differs from lo-1 is set in hi. Clearing the bits below it leaves
	// a number above lo-1, and clearing any more would not.
	bit := bits.Len(uint((lo-1)^hi)) - 1
	return (hi >> bit) << bit
}

// A treeNode lists the neighbors of a rank in a binaryTree.
type treeNode struct {
	parent   int // noRank at the top
	children []int
}

// appendUp appends steps that reduce the children's values of chunk into the rank's own, and send
// the result to the parent or finish it.
func (nd *treeNode) appendUp(steps []Step, chunk int) []Step {
	for _, child := range nd.children {
		steps = append(steps, Step{RecvReduce, child, chunk, chunk + 1})
	}
	if nd.parent == noRank {
		return append(steps, Step{Finish, -1, chunk, chunk + 1})
	}
	return append(steps, Step{Send, nd.parent, chunk, chunk + 1})
}

// appendDown appends steps that forward chunk from the parent to the children.
func (nd *treeNode) appendDown(steps []Step, chunk int) []Step {
	if nd.parent != noRank {
		steps = append(steps, Step{Recv, nd.parent, chunk, chunk + 1})
	}
	for _, child := range nd.children {
		steps = append(steps, Step{Send, child, chunk, chunk + 1})
	}
	return steps
}
