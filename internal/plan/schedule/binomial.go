package schedule

// A binomialNode is a rank's place in the binomial tree along which Broadcast, Reduce, Gather and
// Scatter can run in ceil(log2(n)) rounds (Thakur, Rabenseifner and Gropp 2005).
//
// The tree numbers the ranks by their distance v from the root. If the lowest set bit of v is b,
// the parent of v is v-b, its children are v+1, v+2, v+4, … below v+b, and its subtree is
// [v, v+b). Numbers from n up are left out. With seven ranks:
//
//	0 ─┬─ 1
//	   ├─ 2 ─── 3
//	   └─ 4 ─┬─ 5
//	         └─ 6
type binomialNode struct {
	parent   branch   // unused on the root
	children []branch // smallest subtree first
}

// A branch connects a rank to its parent or to a child.
type branch struct {
	peer int
	// The subtree below the branch consists of size consecutive ranks, starting at first and
	// wrapping around after the last rank.
	first, size int
}

// binomialNodeOf returns the node of rank r in the tree rooted at s.Root.
func binomialNodeOf(r int, s *Shape) binomialNode {
	n := s.Ranks
	rank := func(v int) int { return (v + s.Root) % n }
	v := (r - s.Root + n) % n

	var nd binomialNode
	for bit := 1; bit < n; bit *= 2 {
		if v&bit != 0 {
			nd.parent = branch{peer: rank(v - bit), first: r, size: min(bit, n-v)}
			break
		}
		if child := v + bit; child < n {
			nd.children = append(nd.children, branch{peer: rank(child), first: rank(child), size: min(bit, n-child)})
		}
	}
	return nd
}

// appendBlocks appends the steps that send or receive the blocks of the ranks below b.
func (b branch) appendBlocks(steps []Step, op Op, n int) []Step {
	return appendWrapped(steps, Step{op, b.peer, b.first, b.first + b.size}, n)
}
