package schedule

// pairwiseAllToAllSteps sends each block directly to its destination, in order of increasing
// distance (the pairwise exchange of Thakur, Rabenseifner and Gropp 2005).
func pairwiseAllToAllSteps(r int, s *Shape) []Step {
	n := s.Ranks
	var steps []Step
	for d := 1; d < n; d++ {
		to, from := (r+d)%n, (r+n-d)%n
		out, in := pairChunk(r, to, n), pairChunk(from, r, n)
		steps = append(steps,
			Step{Send, to, out, out + 1},
			Step{Recv, from, in, in + 1})
	}
	return steps
}

// pairChunk returns the chunk that goes from one of n ranks to another. The chunks form an n×n
// matrix in row-major order: a rank starts with its row and ends with its column.
func pairChunk(from, to, n int) int { return from*n + to }

func chunkPerPair(s *Shape) int { return s.Ranks * s.Ranks }
