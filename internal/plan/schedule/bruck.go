package schedule

// bruckSteps implements AllGather in ceil(log2(n)) rounds. In round k, rank r sends the blocks it
// has to rank r-2^k and receives as many from rank r+2^k; the last round moves only the missing
// blocks (Bruck et al., "Efficient algorithms for all-to-all communications in multiport
// message-passing systems", 1997). If n is a power of two, it uses recursive doubling instead,
// which needs half as many connections (Thakur, Rabenseifner and Gropp 2005).
func bruckSteps(r int, s *Shape) []Step {
	n := s.Ranks
	if floorPowerOfTwo(n) == n {
		return doublingAllGatherSteps(r, n)
	}

	// Before the round at distance d, each rank has d consecutive blocks, starting with its own. The
	// blocks of the rank at distance d therefore continue where those of r end.
	var steps []Step
	for d := 1; d < n; d *= 2 {
		to, from := (r+n-d)%n, (r+d)%n
		count := min(d, n-d)
		steps = appendWrapped(steps, Step{Send, to, r, r + count}, n)
		steps = appendWrapped(steps, Step{Recv, from, from, from + count}, n)
	}
	return steps
}

// doublingAllGatherSteps implements AllGather for n ranks, where n is a power of two. Before the
// round at distance d, each rank has the blocks of its aligned group of d ranks. It exchanges them
// with the rank that differs from it in bit d, which merges two groups.
func doublingAllGatherSteps(r, n int) []Step {
	var steps []Step
	for d := 1; d < n; d *= 2 {
		peer := r ^ d
		mine, theirs := r-r%d, peer-peer%d // the first block of each group
		steps = append(steps,
			Step{Send, peer, mine, mine + d},
			Step{Recv, peer, theirs, theirs + d})
	}
	return steps
}

// appendWrapped appends s, split in two if its chunk range wraps around at n.
func appendWrapped(steps []Step, s Step, n int) []Step {
	if s.Hi <= n {
		return append(steps, s)
	}
	return append(steps,
		Step{s.Op, s.Peer, s.Lo, n},
		Step{s.Op, s.Peer, 0, s.Hi - n})
}
