package schedule

// The direct algorithms work in the memory of their peers instead of sending messages. They all
// have the same frame. A rank's signal 0 says that it has entered the collective, so peers may access
// its buffers. The closing barrier keeps it from returning, and reusing the buffers, while a peer is
// still accessing them.

// directSteps implements AllReduce in shared memory. Each rank reduces one chunk from all sources,
// in rank order, and writes it to all results.
func directSteps(r int, s *Shape) []Step {
	n := s.Ranks
	steps := appendBarrier(nil, r, n, 0)
	steps = appendFullReduce(steps, n, r)
	for d := 1; d < n; d++ {
		steps = append(steps, Step{Put, (r + d) % n, r, r + 1})
	}
	return appendBarrier(steps, r, n, 1)
}

// directPullSteps is like directSteps, but ranks read their peers' results instead of writing them.
// That takes one more signal, which says that a rank's chunk is reduced.
func directPullSteps(r int, s *Shape) []Step {
	n := s.Ranks
	steps := appendBarrier(nil, r, n, 0)
	steps = appendFullReduce(steps, n, r)
	steps = appendPull(steps, r, n, 1)
	return appendBarrier(steps, r, n, 2)
}

// directReduceScatterSteps has each rank reduce its block from all sources through shared memory.
func directReduceScatterSteps(r int, s *Shape) []Step {
	n := s.Ranks
	steps := appendBarrier(nil, r, n, 0)
	steps = appendFullReduce(steps, n, r)
	return appendBarrier(steps, r, n, 1)
}

// directAllGatherSteps has each rank copy its peers' blocks through shared memory.
func directAllGatherSteps(r int, s *Shape) []Step {
	steps := appendPull(nil, r, s.Ranks, 0)
	return appendBarrier(steps, r, s.Ranks, 1)
}

// directBroadcastSteps has each rank copy the root's buffer through shared memory.
func directBroadcastSteps(r int, s *Shape) []Step {
	steps := []Step{signal(0)}
	if r != s.Root {
		steps = append(steps,
			await(s.Root, 0),
			Step{Copy, s.Root, 0, 1})
	}
	return appendBarrier(steps, r, s.Ranks, 1)
}

// appendBarrier appends the steps of rank r in a barrier among n ranks that uses signal k.
func appendBarrier(steps []Step, r, n, k int) []Step {
	steps = append(steps, signal(k))
	for d := 1; d < n; d++ {
		steps = append(steps, await((r+d)%n, k))
	}
	return steps
}

// appendPull appends signal k of rank r, then copies each peer's chunk after that peer's signal k.
func appendPull(steps []Step, r, n, k int) []Step {
	steps = append(steps, signal(k))
	for d := 1; d < n; d++ {
		q := (r + d) % n
		steps = append(steps,
			await(q, k),
			Step{Copy, q, q, q + 1})
	}
	return steps
}

// appendFullReduce appends a reduction of chunk over the memory of all n ranks, in rank order,
// followed by Finish.
func appendFullReduce(steps []Step, n, chunk int) []Step {
	steps = append(steps, Step{Load, 0, chunk, chunk + 1})
	for q := 1; q < n; q++ {
		steps = append(steps, Step{Fold, q, chunk, chunk + 1})
	}
	return append(steps,
		Step{Store, -1, chunk, chunk + 1},
		Step{Finish, -1, chunk, chunk + 1})
}

// signal returns the step that publishes signal k.
func signal(k int) Step { return Step{Signal, -1, k, k + 1} }

// await returns the step that waits for signal k of peer.
func await(peer, k int) Step { return Step{Await, peer, k, k + 1} }
