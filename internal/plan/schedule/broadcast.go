package schedule

// binomialBroadcastSteps broadcasts along a binomial tree: in each round, every rank that has the
// data sends it to one that does not (Thakur, Rabenseifner and Gropp 2005).
func binomialBroadcastSteps(r int, s *Shape) (steps []Step) {
	n := s.Ranks
	rank := func(v int) int { return (v + s.Root) % n } // v is relative to the root
	v := (r - s.Root + n) % n
	for d := floorPowerOfTwo(max(n-1, 1)); d >= 1; d /= 2 {
		switch {
		case v%(2*d) == 0 && v+d < n:
			steps = append(steps, Step{Send, rank(v + d), 0, 1})
		case v%(2*d) == d:
			steps = append(steps, Step{Recv, rank(v - d), 0, 1})
		}
	}
	return steps
}

// scatterAllGatherSteps broadcasts a large buffer with a scatter followed by a ring allgather (van
// de Geijn's algorithm; see Thakur, Rabenseifner and Gropp 2005). Each link carries about one copy
// of the buffer.
func scatterAllGatherSteps(r int, s *Shape) (steps []Step) {
	for q := range s.Ranks {
		switch {
		case q == s.Root:
		case r == s.Root:
			steps = append(steps, Step{Send, q, q, q + 1})
		case r == q:
			steps = append(steps, Step{Recv, s.Root, r, r + 1})
		}
	}
	for _, pass := range appendRingGather(nil, r, s.Ranks) {
		if pass.Op == Recv && r == s.Root || pass.Op == Send && pass.Peer == s.Root {
			continue // the root already has all chunks
		}
		steps = append(steps, pass)
	}
	return steps
}
