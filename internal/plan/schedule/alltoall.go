package schedule

// pairwiseAllToAllSteps sends each block directly to its destination, in order of increasing
// distance (the pairwise exchange of Thakur, Rabenseifner and Gropp 2005).
func pairwiseAllToAllSteps(r int, s *Shape) (steps []Step) {
	n := s.Ranks
	for d := 1; d < n; d++ {
		to, from := (r+d)%n, (r+n-d)%n
		steps = append(steps, Step{Send, to, r*n + to, r*n + to + 1}, Step{Recv, from, from*n + r, from*n + r + 1})
	}
	return steps
}

func chunkPerPair(s *Shape) int { return s.Ranks * s.Ranks }

// directAllToAllSteps has each rank copy its blocks from its peers through shared memory.
func directAllToAllSteps(r int, s *Shape) []Step {
	n := s.Ranks
	steps := []Step{{Signal, -1, 0, 1}}
	for d := 1; d < n; d++ {
		q := (r + d) % n
		steps = append(steps, Step{Await, q, 0, 1}, Step{Copy, q, q*n + r, q*n + r + 1})
	}
	return appendBarrier(steps, allRanks(n), r, 1)
}
