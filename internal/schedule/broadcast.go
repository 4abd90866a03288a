package schedule

// BinomialBroadcast returns the Broadcast of n ranks along a binomial tree: in
// each round every rank that has the data sends it to one that has not (Thakur,
// Rabenseifner and Gropp 2005). It panics when n < 1.
func BinomialBroadcast(n, root int) Plan { return planOf(Broadcast, "binomial", n, root) }

func binomialBroadcastSteps(r int, s *Shape) (steps []Step) {
	n := s.Ranks
	rank := func(v int) int { return (v + s.Root) % n } // of the v-th place, the root's being 0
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

// ScatterBroadcast returns the Broadcast of n ranks for long messages: root sends
// each rank one chunk, and then all ranks pass chunks around a ring (van de Geijn;
// in Thakur, Rabenseifner and Gropp 2005). Every link carries little more than the
// message once. It panics when n < 1.
func ScatterBroadcast(n, root int) Plan { return planOf(Broadcast, "scatter-allgather", n, root) }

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
			continue // root has everything
		}
		steps = append(steps, pass)
	}
	return steps
}
