package schedule

// FlatGather returns the Gather of n ranks in which each sends root its block. It panics when n < 1.
func FlatGather(n, root int) Plan { return planOf(Gather, "flat", n, root) }

func flatGatherSteps(r int, s *Shape) []Step { return appendToRoot(nil, r, s) }

// BinomialGather returns the Gather of n ranks along a binomial tree: log2(n) rounds, in which blocks travel together (Thakur,
// Rabenseifner and Gropp 2005). It panics when n < 1.
func BinomialGather(n, root int) Plan { return planOf(Gather, "binomial", n, root) }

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

// appendSubtree appends a step on the blocks of the places from lo to hi in a binomial tree, with the rank at place peer.
func appendSubtree(steps []Step, op Op, peer, lo, hi int, s *Shape) []Step {
	n := s.Ranks
	first := (lo + s.Root) % n
	return appendWrapped(steps, Step{op, (peer + s.Root) % n, first, first + hi - lo}, n)
}

// FlatScatter returns the Scatter of n ranks in which root sends each its block. It panics when n < 1.
func FlatScatter(n, root int) Plan { return planOf(Scatter, "flat", n, root) }

func flatScatterSteps(r int, s *Shape) []Step {
	if r == s.Root {
		return appendScatter(nil, r, s.Ranks)
	}
	return []Step{{Recv, s.Root, r, r + 1}}
}

// BinomialScatter returns the Scatter of n ranks along a binomial tree, the way back of [BinomialGather]. It panics when n < 1.
func BinomialScatter(n, root int) Plan { return planOf(Scatter, "binomial", n, root) }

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

// directGatherSteps is for ranks that share memory: root copies all blocks.
func directGatherSteps(r int, s *Shape) []Step {
	steps := []Step{{Signal, -1, 0, 1}}
	if r == s.Root {
		steps = appendPull(nil, r, s.Ranks, 0)
	}
	return appendBarrier(steps, allRanks(s.Ranks), r, 1)
}

// directScatterSteps is for ranks that share memory: each copies its block from root.
func directScatterSteps(r int, s *Shape) []Step {
	steps := []Step{{Signal, -1, 0, 1}}
	if r != s.Root {
		steps = append(steps, Step{Await, s.Root, 0, 1}, Step{Copy, s.Root, r, r + 1})
	}
	return appendBarrier(steps, allRanks(s.Ranks), r, 1)
}
