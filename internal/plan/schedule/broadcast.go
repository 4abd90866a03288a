package schedule

import "slices"

// binomialBroadcastSteps broadcasts along a binomial tree: in each round, every rank that has the
// data sends it to one that does not (Thakur, Rabenseifner and Gropp 2005).
func binomialBroadcastSteps(r int, s *Shape) []Step {
	nd := binomialNodeOf(r, s)

	var steps []Step
	if r != s.Root {
		steps = append(steps, Step{Recv, nd.parent.peer, 0, 1})
	}
	// The largest subtree needs the most rounds, so it gets the data first.
	for _, child := range slices.Backward(nd.children) {
		steps = append(steps, Step{Send, child.peer, 0, 1})
	}
	return steps
}

// scatterAllGatherSteps broadcasts a large buffer with a scatter followed by a ring allgather (van
// de Geijn's algorithm; see Thakur, Rabenseifner and Gropp 2005). Each link carries about one copy
// of the buffer.
func scatterAllGatherSteps(r int, s *Shape) []Step {
	var steps []Step
	if r == s.Root {
		for q := range s.Ranks {
			if q != r {
				steps = append(steps, Step{Send, q, q, q + 1})
			}
		}
	} else {
		steps = append(steps, Step{Recv, s.Root, r, r + 1})
	}

	// The root already has all chunks, so the ring omits the link that leads to it.
	for _, step := range appendRingGather(nil, r, s.Ranks) {
		receiver := r
		if step.Op == Send {
			receiver = step.Peer
		}
		if receiver != s.Root {
			steps = append(steps, step)
		}
	}
	return steps
}
