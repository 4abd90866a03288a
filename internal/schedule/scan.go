package schedule

// FlatScan returns the Scan of n ranks in which each sends its whole buffer to all that come after it, and adds those of the ones
// before it. It panics when n < 1.
func FlatScan(n int) Plan { return planOf(Scan, "flat", n, 0) }

func flatScanSteps(r int, s *Shape) (steps []Step) {
	for q := r + 1; q < s.Ranks; q++ {
		steps = append(steps, Step{Send, q, 0, 1})
	}
	return appendRankOrderReduce(steps, r, r+1, 0)
}

// ChainScan returns the Scan of n ranks in a chain: each adds its contribution to what the one before it has sent, and passes the
// sum on. It panics when n < 1.
func ChainScan(n int) Plan { return planOf(Scan, "chain", n, 0) }

func chainScanSteps(r int, s *Shape) []Step {
	n, chunks := s.Ranks, chainChunkCount(s)
	steps := appendChainReduce(nil, r, n, chunks)
	return append(steps, Step{Finish, -1, 0, chunks})
}
