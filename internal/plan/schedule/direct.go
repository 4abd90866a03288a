package schedule

// directSteps implements AllReduce in shared memory. Each rank reduces one chunk from all sources,
// in rank order, and writes it to all results.
func directSteps(r int, s *Shape) []Step {
	n, all := s.Ranks, allRanks(s.Ranks)
	steps := appendFullReduce(appendBarrier(nil, all, r, 0), all, r)
	for d := 1; d < n; d++ {
		steps = append(steps, Step{Put, (r + d) % n, r, r + 1})
	}
	return appendBarrier(steps, all, r, 1)
}

// directPullSteps is like directSteps, but ranks read their peers' results instead of writing them.
func directPullSteps(r int, s *Shape) []Step {
	all := allRanks(s.Ranks)
	steps := appendFullReduce(appendBarrier(nil, all, r, 0), all, r)
	return appendBarrier(appendPull(steps, r, s.Ranks, 1), all, r, 2)
}

// appendPull appends signal k of rank r, then copies each peer's chunk after that peer's signal k.
func appendPull(steps []Step, r, n, k int) []Step {
	steps = append(steps, Step{Signal, -1, k, k + 1})
	for d := 1; d < n; d++ {
		q := (r + d) % n
		steps = append(steps, Step{Await, q, k, k + 1}, Step{Copy, q, q, q + 1})
	}
	return steps
}

// directReduceScatterSteps has each rank reduce its block from all sources through shared memory.
func directReduceScatterSteps(r int, s *Shape) []Step {
	all := allRanks(s.Ranks)
	return appendBarrier(appendFullReduce(appendBarrier(nil, all, r, 0), all, r), all, r, 1)
}

// directAllGatherSteps has each rank copy its peers' blocks through shared memory.
func directAllGatherSteps(r int, s *Shape) []Step {
	return appendBarrier(appendPull(nil, r, s.Ranks, 0), allRanks(s.Ranks), r, 1)
}

// directBroadcastSteps has each rank copy the root's buffer through shared memory.
func directBroadcastSteps(r int, s *Shape) []Step {
	steps := []Step{{Signal, -1, 0, 1}}
	if r != s.Root {
		steps = append(steps, Step{Await, s.Root, 0, 1}, Step{Copy, s.Root, 0, 1})
	}
	return appendBarrier(steps, allRanks(s.Ranks), r, 1)
}

// allRanks returns the ranks 0 to n-1.
func allRanks(n int) []int {
	ranks := make([]int, n)
	for r := range ranks {
		ranks[r] = r
	}
	return ranks
}

// appendBarrier appends the steps of ranks[i] in a barrier among ranks that uses signal k.
func appendBarrier(steps []Step, ranks []int, i, k int) []Step {
	steps = append(steps, Step{Signal, -1, k, k + 1})
	for d := 1; d < len(ranks); d++ {
		steps = append(steps, Step{Await, ranks[(i+d)%len(ranks)], k, k + 1})
	}
	return steps
}

// appendFullReduce appends a reduction of chunk over the memory of ranks, in order, followed by Finish.
func appendFullReduce(steps []Step, ranks []int, chunk int) []Step {
	op := Load
	for _, r := range ranks {
		steps = append(steps, Step{op, r, chunk, chunk + 1})
		op = Fold
	}
	return append(steps, Step{Store, -1, chunk, chunk + 1}, Step{Finish, -1, chunk, chunk + 1})
}
