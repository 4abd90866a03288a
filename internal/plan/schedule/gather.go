package schedule

// flatGatherSteps sends each block directly to the root.
func flatGatherSteps(r int, s *Shape) []Step { return appendToRoot(nil, r, s) }

// binomialGatherSteps gathers along a binomial tree in log2(n) rounds (Thakur, Rabenseifner and
// Gropp 2005).
func binomialGatherSteps(r int, s *Shape) (steps []Step) {
	n := s.Ranks
	v := (r - s.Root + n) % n
	for d := 1; d < n; d *= 2 {
		if v%(2*d) == d {
			return appendSubtree(steps, Send, v-d, v, min(v+d, n), s)
		}
		if v+d < n {
			steps = appendSubtree(steps, Recv, v+d, v+d, min(v+2*d, n), s)
		}
	}
	return steps
}

// appendSubtree appends a step that transfers blocks [lo, hi) to or from peer. All three numbers
// are relative to the root.
func appendSubtree(steps []Step, op Op, peer, lo, hi int, s *Shape) []Step {
	n := s.Ranks
	first := (lo + s.Root) % n
	return appendWrapped(steps, Step{op, (peer + s.Root) % n, first, first + hi - lo}, n)
}

// flatScatterSteps sends each block directly from the root to its owner.
func flatScatterSteps(r int, s *Shape) []Step {
	if r == s.Root {
		return appendScatter(nil, r, s.Ranks)
	}
	return []Step{{Recv, s.Root, r, r + 1}}
}

// binomialScatterSteps is the reverse of binomialGatherSteps.
func binomialScatterSteps(r int, s *Shape) (steps []Step) {
	n := s.Ranks
	v := (r - s.Root + n) % n
	for d := floorPowerOfTwo(max(n-1, 1)); d >= 1; d /= 2 {
		switch {
		case v%(2*d) == d:
			steps = appendSubtree(steps, Recv, v-d, v, min(v+d, n), s)
		case v%(2*d) == 0 && v+d < n:
			steps = appendSubtree(steps, Send, v+d, v+d, min(v+2*d, n), s)
		}
	}
	return steps
}

// directGatherSteps has the root copy all blocks through shared memory.
func directGatherSteps(r int, s *Shape) []Step {
	steps := []Step{{Signal, -1, 0, 1}}
	if r == s.Root {
		steps = appendPull(nil, r, s.Ranks, 0)
	}
	return appendBarrier(steps, allRanks(s.Ranks), r, 1)
}

// directScatterSteps has each rank copy its block from the root through shared memory.
func directScatterSteps(r int, s *Shape) []Step {
	steps := []Step{{Signal, -1, 0, 1}}
	if r != s.Root {
		steps = append(steps, Step{Await, s.Root, 0, 1}, Step{Copy, s.Root, r, r + 1})
	}
	return appendBarrier(steps, allRanks(s.Ranks), r, 1)
}
