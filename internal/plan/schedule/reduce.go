package schedule

// flatReduceSteps sends every buffer directly to the root, which reduces them in rank order.
func flatReduceSteps(r int, s *Shape) []Step {
	if r != s.Root {
		return []Step{{Send, s.Root, 0, 1}}
	}
	return appendRankOrderReduce(nil, r, s.Ranks, 0)
}

// pairwiseReduceSteps is a pairwise ReduceScatter followed by a gather to the root.
func pairwiseReduceSteps(r int, s *Shape) []Step {
	steps := flatReduceScatterSteps(r, s)
	return appendToRoot(steps, r, s)
}

// ringReduceSteps is a ring ReduceScatter followed by a gather to the root.
func ringReduceSteps(r int, s *Shape) []Step {
	steps := ringReduceScatterSteps(r, s)
	return appendToRoot(steps, r, s)
}

// chainReduceSteps reduces in rank order along 0→1→…→n-1 and sends the result to the root.
func chainReduceSteps(r int, s *Shape) []Step {
	n := s.Ranks
	chunks := chainChunkCount(s)
	if r == n-1 {
		toRoot := func(int) int { return s.Root }
		return chainEnd(n, chunks, toRoot)
	}

	steps := appendChainReduce(nil, r, n, chunks)
	if r == s.Root {
		for c := range chunks {
			steps = append(steps, Step{Recv, n - 1, c, c + 1})
		}
	}
	return steps
}

// binomialReduceSteps is the reverse of binomialBroadcastSteps. If the root is 0, the operands stay
// in rank order, but they are grouped like the tree and not like a sequential loop.
func binomialReduceSteps(r int, s *Shape) []Step {
	nd := binomialNodeOf(r, s)

	// A child's subtree follows the ranks reduced so far, so its value is the right operand.
	// RecvReduce would make it the left one.
	var steps []Step
	for _, child := range nd.children {
		steps = append(steps,
			Step{Load, r, 0, 1},
			Step{RecvFold, child.peer, 0, 1},
			Step{Store, -1, 0, 1})
	}

	if r == s.Root {
		return append(steps, Step{Finish, -1, 0, 1})
	}
	return append(steps, Step{Send, nd.parent.peer, 0, 1})
}
