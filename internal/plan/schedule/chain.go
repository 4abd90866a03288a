package schedule

// chainSteps implements AllReduce as a pipelined chain (discussed by Patarasuk and Yuan 2009). Each
// chunk is reduced in rank order along 0→1→…→n-1, so the operator need not commute. The result is
// then forwarded along n-1→0→1→…→n-2.
func chainSteps(r int, s *Shape) []Step {
	n := s.Ranks
	chunks := chainChunkCount(s)
	if r == n-1 {
		toFirstRank := func(int) int { return 0 }
		return chainEnd(n, chunks, toFirstRank)
	}

	steps := appendChainReduce(nil, r, n, chunks)
	return appendChainReturn(steps, r, n, chunks)
}

// maxChainChunks limits the chunks in a chain. More would add messages and, on oversubscribed CPUs,
// context switches. The engine subdivides large chunks anyway.
const maxChainChunks = 4

func chainChunkCount(s *Shape) int { return min(s.Ranks, maxChainChunks) }

// chainReduceScatterSteps reduces each chunk in rank order along 0→1→…→n-1. The last rank sends the
// finished chunk to its owner.
func chainReduceScatterSteps(r int, s *Shape) []Step {
	n := s.Ranks
	chunks := n // one block per rank
	if r == n-1 {
		toOwner := func(c int) int { return c }
		return chainEnd(n, chunks, toOwner)
	}

	steps := appendChainReduce(make([]Step, 0, 2*chunks+1), r, n, chunks)
	return append(steps, Step{Recv, n - 1, r, r + 1})
}

// appendChainReduce appends the steps in which rank r reduces its input into every chunk and,
// unless it is the last rank, forwards the partial result.
func appendChainReduce(steps []Step, r, n, chunks int) []Step {
	for c := range chunks {
		if r > 0 {
			steps = append(steps, Step{RecvReduce, r - 1, c, c + 1})
		}
		if r < n-1 {
			steps = append(steps, Step{Send, r + 1, c, c + 1})
		}
	}
	return steps
}

// appendChainReturn appends the steps in which rank r < n-1 receives and forwards finished chunks.
func appendChainReturn(steps []Step, r, n, chunks int) []Step {
	next, prev := r+1, (r+n-1)%n
	for c := range chunks {
		steps = append(steps, Step{Recv, prev, c, c + 1})
		if next != n-1 { // the last rank computed the result
			steps = append(steps, Step{Send, next, c, c + 1})
		}
	}
	return steps
}

// chainEnd returns the steps of the last rank, which finishes the reduction of each chunk c and
// sends it to rank destination(c), if that is another rank.
func chainEnd(n, chunks int, destination func(c int) int) []Step {
	last := n - 1
	steps := make([]Step, 0, 3*chunks)
	for c := range chunks {
		if last > 0 {
			steps = append(steps, Step{RecvReduce, last - 1, c, c + 1})
		}
		steps = append(steps, Step{Finish, -1, c, c + 1})
		if to := destination(c); to != last {
			steps = append(steps, Step{Send, to, c, c + 1})
		}
	}
	return steps
}
