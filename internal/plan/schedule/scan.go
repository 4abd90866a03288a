package schedule

// flatScanSteps has each rank send its buffer to all higher ranks and reduce those of the lower
// ranks with its own.
func flatScanSteps(r int, s *Shape) []Step {
	var steps []Step
	for q := r + 1; q < s.Ranks; q++ {
		steps = append(steps, Step{Send, q, 0, 1})
	}
	return appendRankOrderReduce(steps, r, r+1, 0)
}

// chainScanSteps has each rank reduce its input into its predecessor's prefix and forward the
// result. A rank finishes its own copy only afterwards, because the next rank needs the unfinished
// value.
func chainScanSteps(r int, s *Shape) []Step {
	chunks := chainChunkCount(s)
	steps := appendChainReduce(nil, r, s.Ranks, chunks)
	return append(steps, Step{Finish, -1, 0, chunks})
}
