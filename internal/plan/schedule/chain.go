package schedule

// chainSteps implements AllReduce as a pipelined chain (discussed by Patarasuk and Yuan 2009). Each
// chunk is reduced in rank order along 0→1→…→n-1, so the operator need not commute. The result is
// then forwarded along n-1→0→1→…→n-2.
func chainSteps(r int, s *Shape) []Step {
	n, chunks := s.Ranks, chainChunkCount(s)
	if r == n-1 {
		return chainEnd(n, chunks, func(int) int { return 0 })
	}
	return appendChainReturn(appendChainReduce(nil, r, n, chunks), r, n, chunks)
}

func chainChunkCount(s *Shape) int { return min(s.Ranks, maxChainChunks) }

// maxChainChunks limits the chunks in a chain. More would add messages and, on oversubscribed CPUs,
// context switches. The engine subdivides large chunks anyway.
const maxChainChunks = 4

// chainReduceScatterSteps reduces each chunk in rank order along 0→1→…→n-1. The last rank sends the
// finished chunk to its owner.
func chainReduceScatterSteps(r int, s *Shape) []Step {
	n := s.Ranks
	if r == n-1 {
		return chainEnd(n, n, func(c int) int { return c })
	}
	return append(appendChainReduce(make([]Step, 0, 2*n+1), r, n, n), Step{Recv, n - 1, r, r + 1})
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
	for c := range chunks {
		steps = append(steps, Step{Recv, (r + n - 1) % n, c, c + 1})
		if r < n-2 {
			steps = append(steps, Step{Send, r + 1, c, c + 1})
		}
	}
	return steps
}

// chainEnd returns the steps of the last rank, which finishes the reduction of each chunk c and
// sends it to rank to(c), if that is another rank.
func chainEnd(n, chunks int, to func(c int) int) []Step {
	steps := make([]Step, 0, 3*chunks)
	for c := range chunks {
		if n > 1 {
			steps = append(steps, Step{RecvReduce, n - 2, c, c + 1})
		}
		steps = append(steps, Step{Finish, -1, c, c + 1})
		if to(c) != n-1 {
			steps = append(steps, Step{Send, to(c), c, c + 1})
		}
	}
	return steps
}
