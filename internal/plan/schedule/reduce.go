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
	return appendToRoot(flatReduceScatterSteps(r, s), r, s)
}

// ringReduceSteps is a ring ReduceScatter followed by a gather to the root.
func ringReduceSteps(r int, s *Shape) []Step { return appendToRoot(ringReduceScatterSteps(r, s), r, s) }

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

// chainReduceSteps reduces in rank order along 0→1→…→n-1 and sends the result to the root.
func chainReduceSteps(r int, s *Shape) []Step {
	n, chunks := s.Ranks, chainChunkCount(s)
	if r == n-1 {
		return chainEnd(n, chunks, func(int) int { return s.Root })
	}
	steps := appendChainReduce(nil, r, n, chunks)
	for c := 0; r == s.Root && c < chunks; c++ {
		steps = append(steps, Step{Recv, n - 1, c, c + 1})
	}
	return steps
}

// binomialReduceSteps is the reverse of binomialBroadcastSteps. If the root is 0, the plan is
// [RankOrdered] but not [LeftToRight].
func binomialReduceSteps(r int, s *Shape) (steps []Step) {
	n := s.Ranks
	rank := func(v int) int { return (v + s.Root) % n }
	v := (r - s.Root + n) % n
	for d := 1; d < n; d *= 2 {
		if v%(2*d) == d {
			return append(steps, Step{Send, rank(v - d), 0, 1})
		}
		if v+d < n {
			steps = append(steps, Step{Load, r, 0, 1}, Step{RecvFold, rank(v + d), 0, 1}, Step{Store, -1, 0, 1})
		}
	}
	return append(steps, Step{Finish, -1, 0, 1})
}

// directReduceSteps has each rank reduce one chunk from all sources through shared memory and write
// it to the root's result.
func directReduceSteps(r int, s *Shape) []Step {
	all := allRanks(s.Ranks)
	steps := appendFullReduce(appendBarrier(nil, all, r, 0), all, r)
	if r != s.Root {
		steps = append(steps, Step{Put, s.Root, r, r + 1})
	}
	return appendBarrier(steps, all, r, 1)
}

// directReducePullSteps is the variant in which the root reads the reduced chunks.
func directReducePullSteps(r int, s *Shape) []Step {
	all := allRanks(s.Ranks)
	steps := appendFullReduce(appendBarrier(nil, all, r, 0), all, r)
	if r == s.Root {
		steps = appendPull(steps, r, s.Ranks, 1)
	} else {
		steps = append(steps, Step{Signal, -1, 1, 2})
	}
	return appendBarrier(steps, all, r, 2)
}
