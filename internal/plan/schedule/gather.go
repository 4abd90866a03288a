package schedule

import "slices"

// flatGatherSteps sends each block directly to the root.
func flatGatherSteps(r int, s *Shape) []Step {
	return appendToRoot(nil, r, s)
}

// binomialGatherSteps gathers along a binomial tree in log2(n) rounds (Thakur, Rabenseifner and
// Gropp 2005). Each rank collects the blocks of its subtree and passes them to its parent.
func binomialGatherSteps(r int, s *Shape) []Step {
	nd := binomialNodeOf(r, s)

	var steps []Step
	for _, child := range nd.children {
		steps = child.appendBlocks(steps, Recv, s.Ranks)
	}
	if r != s.Root {
		steps = nd.parent.appendBlocks(steps, Send, s.Ranks)
	}
	return steps
}

// flatScatterSteps sends each block directly from the root to its owner.
func flatScatterSteps(r int, s *Shape) []Step {
	if r == s.Root {
		return appendScatter(nil, r, s.Ranks)
	}
	return []Step{{Recv, s.Root, r, r + 1}}
}

// binomialScatterSteps is the reverse of binomialGatherSteps.
func binomialScatterSteps(r int, s *Shape) []Step {
	nd := binomialNodeOf(r, s)

	var steps []Step
	if r != s.Root {
		steps = nd.parent.appendBlocks(steps, Recv, s.Ranks)
	}
	for _, child := range slices.Backward(nd.children) {
		steps = child.appendBlocks(steps, Send, s.Ranks)
	}
	return steps
}

// appendToRoot appends steps that gather each rank's chunk on the root.
func appendToRoot(steps []Step, r int, s *Shape) []Step {
	if r != s.Root {
		return append(steps, Step{Send, s.Root, r, r + 1})
	}
	for d := 1; d < s.Ranks; d++ {
		q := (r + d) % s.Ranks
		steps = append(steps, Step{Recv, q, q, q + 1})
	}
	return steps
}
