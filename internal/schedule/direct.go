package schedule

// Direct returns the AllReduce of n ranks that share memory: each rank sums one
// chunk straight out of all buffers, in rank order, and puts the result into all
// of them. It panics when n < 1.
func Direct(n int) Plan { return planOf(AllReduce, "direct", n, 0) }

func directSteps(r int, s *Shape) []Step {
	n, all := s.Ranks, allRanks(s.Ranks)
	steps := appendFullReduce(appendBarrier(nil, all, r, 0), all, r)
	for d := 1; d < n; d++ {
		steps = append(steps, Step{Put, (r + d) % n, r, r + 1})
	}
	return appendBarrier(steps, all, r, 1)
}

// DirectPull is Direct, but ranks read each other's results instead of writing
// them. It panics when n < 1.
func DirectPull(n int) Plan { return planOf(AllReduce, "direct-pull", n, 0) }

func directPullSteps(r int, s *Shape) []Step {
	all := allRanks(s.Ranks)
	steps := appendFullReduce(appendBarrier(nil, all, r, 0), all, r)
	return appendBarrier(appendPull(steps, r, s.Ranks, 1), all, r, 2)
}

// appendPull appends rank r's signal k and its copies of the chunks of all others, each when that
// has given the same signal.
func appendPull(steps []Step, r, n, k int) []Step {
	steps = append(steps, Step{Signal, -1, k, k + 1})
	for d := 1; d < n; d++ {
		q := (r + d) % n
		steps = append(steps, Step{Await, q, k, k + 1}, Step{Copy, q, q, q + 1})
	}
	return steps
}

// DirectReduceScatter returns the ReduceScatter of n ranks that share memory. It
// panics when n < 1.
func DirectReduceScatter(n int) Plan { return planOf(ReduceScatter, "direct", n, 0) }

func directReduceScatterSteps(r int, s *Shape) []Step {
	all := allRanks(s.Ranks)
	return appendBarrier(appendFullReduce(appendBarrier(nil, all, r, 0), all, r), all, r, 1)
}

// DirectAllGather returns the AllGather of n ranks that share memory. It panics
// when n < 1.
func DirectAllGather(n int) Plan { return planOf(AllGather, "direct", n, 0) }

func directAllGatherSteps(r int, s *Shape) []Step {
	return appendBarrier(appendPull(nil, r, s.Ranks, 0), allRanks(s.Ranks), r, 1)
}

// DirectBroadcast returns the Broadcast from root of n ranks that share memory.
// It panics when n < 1.
func DirectBroadcast(n, root int) Plan { return planOf(Broadcast, "direct", n, root) }

func directBroadcastSteps(r int, s *Shape) []Step {
	steps := []Step{{Signal, -1, 0, 1}}
	if r != s.Root {
		steps = append(steps, Step{Await, s.Root, 0, 1}, Step{Copy, s.Root, 0, 1})
	}
	return appendBarrier(steps, allRanks(s.Ranks), r, 1)
}

// allRanks lists the ranks 0 to n-1.
func allRanks(n int) []int {
	ranks := make([]int, n)
	for r := range ranks {
		ranks[r] = r
	}
	return ranks
}

// appendBarrier appends rank ranks[i]'s signal k and its waits for that of all others
// of ranks, nearest first.
func appendBarrier(steps []Step, ranks []int, i, k int) []Step {
	steps = append(steps, Step{Signal, -1, k, k + 1})
	for d := 1; d < len(ranks); d++ {
		steps = append(steps, Step{Await, ranks[(i+d)%len(ranks)], k, k + 1})
	}
	return steps
}

// appendReduce appends the sum of chunks over the memory of ranks, in order. first is
// Load, or Fold to go on from what the accumulators hold.
func appendReduce(steps []Step, first Op, ranks []int, lo, hi int) []Step {
	for _, r := range ranks {
		steps = append(steps, Step{first, r, lo, hi})
		first = Fold
	}
	return append(steps, Step{Store, -1, lo, hi})
}

// appendFullReduce appends the sum of a chunk over the memory of all ranks, finished.
func appendFullReduce(steps []Step, ranks []int, chunk int) []Step {
	return append(appendReduce(steps, Load, ranks, chunk, chunk+1), Step{Finish, -1, chunk, chunk + 1})
}
