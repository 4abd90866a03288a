package schedule

import "slices"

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

// bruckAllToAllSteps implements AllToAll in ceil(log2(n)) rounds (Bruck et al. 1997). A block whose
// destination is at distance d from its origin takes one hop for each bit of d, lowest first. In every
// round a rank thus sends up to half of the blocks, to a single peer.
func bruckAllToAllSteps(r int, s *Shape) []Step {
	n := s.Ranks
	var steps []Step
	for hop := 1; hop < n; hop *= 2 {
		to, from := (r+hop)%n, (r+n-hop)%n
		for _, c := range bruckBlocks(r, hop, n) {
			steps = append(steps, Step{Send, to, c, c + 1})
		}
		for _, c := range bruckBlocks(from, hop, n) {
			steps = append(steps, Step{Recv, from, c, c + 1})
		}
	}
	return steps
}

// bruckBlocks returns the chunks that rank r of n sends to the rank at distance hop.
func bruckBlocks(r, hop, n int) []int {
	var chunks []int
	for d := hop; d < n; d++ {
		if d&hop == 0 {
			continue
		}
		traveled := d % hop // in the earlier rounds
		origin := (r + n - traveled) % n
		chunks = append(chunks, pairChunk(origin, (origin+d)%n, n))
	}
	return chunks
}

// recursiveHalvingSteps implements ReduceScatter in ceil(log2(n)) rounds by running bruckSteps backward. A
// rank sends the partial results of the blocks that it would have received, so it sends n-1 blocks in all.
// If n is a power of two, this is recursive halving (Thakur, Rabenseifner and Gropp 2005). Other values need
// no extra rounds (Träff, "Optimal, non-pipelined reduce-scatter and allreduce algorithms", 2024).
func recursiveHalvingSteps(r int, s *Shape) []Step {
	steps := bruckSteps(r, s)
	slices.Reverse(steps)
	for i := range steps {
		if steps[i].Op == Recv {
			steps[i].Op = Send
		} else {
			steps[i].Op = RecvReduce
		}
	}
	return append(steps, Step{Finish, -1, r, r + 1})
}
