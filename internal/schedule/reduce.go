package schedule

// FlatReduce returns the Reduce of n ranks in which every rank sends root its whole buffer, and root adds all of them in rank
// order. It panics when n < 1.
func FlatReduce(n, root int) Plan { return planOf(Reduce, "flat", n, root) }

func flatReduceSteps(r int, s *Shape) []Step {
	if r != s.Root {
		return []Step{{Send, s.Root, 0, 1}}
	}
	return appendRankOrderReduce(nil, r, s.Ranks, 0)
}

// pairwiseReduceSteps is an exchange whose second half brings every chunk to root alone: each rank adds one, in rank order.
func pairwiseReduceSteps(r int, s *Shape) []Step {
	return appendToRoot(flatReduceScatterSteps(r, s), r, s)
}

// ringReduceSteps is the same for a ring.
func ringReduceSteps(r int, s *Shape) []Step { return appendToRoot(ringReduceScatterSteps(r, s), r, s) }

// appendToRoot appends the way of each rank's chunk to root.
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

// chainReduceSteps adds in rank order along 0→1→…→n-1, whose last rank sends the result to root.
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

// BinomialReduce returns the Reduce of n ranks along a binomial tree, the way back of [BinomialBroadcast]. Contributions are added
// in rank order, though not from left to right, if root is 0. It panics when n < 1.
func BinomialReduce(n, root int) Plan { return planOf(Reduce, "binomial", n, root) }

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

// directReduceSteps is for ranks that share memory: each adds one chunk straight out of all buffers and puts it into root's.
func directReduceSteps(r int, s *Shape) []Step {
	all := allRanks(s.Ranks)
	steps := appendFullReduce(appendBarrier(nil, all, r, 0), all, r)
	if r != s.Root {
		steps = append(steps, Step{Put, s.Root, r, r + 1})
	}
	return appendBarrier(steps, all, r, 1)
}

// directReducePullSteps is the same, but root reads the others' results.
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
