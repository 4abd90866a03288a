package schedule

// flatScanSteps has each rank send its buffer to all higher ranks and reduce those of the lower
// ranks with its own.
func flatScanSteps(r int, s *Shape) (steps []Step) {
	for q := r + 1; q < s.Ranks; q++ {
		steps = append(steps, Step{Send, q, 0, 1})
	}
	return appendRankOrderReduce(steps, r, r+1, 0)
}

// chainScanSteps has each rank reduce its input into its predecessor's prefix and forward the
// result.
func chainScanSteps(r int, s *Shape) []Step {
	n, chunks := s.Ranks, chainChunkCount(s)
	steps := appendChainReduce(nil, r, n, chunks)
	return append(steps, Step{Finish, -1, 0, chunks})
}
