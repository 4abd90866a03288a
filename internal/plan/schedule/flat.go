package schedule

// flatSteps implements AllReduce in one hop: every rank sends its whole buffer to every peer and
// reduces all buffers in rank order. It sends n-1 copies, so it suits small buffers.
func flatSteps(r int, s *Shape) []Step {
	n := s.Ranks
	var steps []Step
	for d := 1; d < n; d++ {
		steps = append(steps, Step{Send, (r + d) % n, 0, 1})
	}
	return appendRankOrderReduce(steps, r, n, 0)
}

// flatReduceScatterSteps sends each block directly to its owner, which reduces it in rank order.
func flatReduceScatterSteps(r int, s *Shape) []Step {
	steps := appendScatter(nil, r, s.Ranks)
	return appendRankOrderReduce(steps, r, s.Ranks, r)
}

// flatAllGatherSteps sends each rank's block directly to every peer.
func flatAllGatherSteps(r int, s *Shape) []Step {
	return appendAllGather(nil, r, s.Ranks)
}

// flatBroadcastSteps sends the root's buffer directly to every peer.
func flatBroadcastSteps(r int, s *Shape) []Step {
	if r != s.Root {
		return []Step{{Recv, s.Root, 0, 1}}
	}

	var steps []Step
	for q := range s.Ranks {
		if q != r {
			steps = append(steps, Step{Send, q, 0, 1})
		}
	}
	return steps
}

// appendScatter appends a send of chunk q to every peer q. It starts at rank r+1 to avoid incast.
func appendScatter(steps []Step, r, n int) []Step {
	for d := 1; d < n; d++ {
		q := (r + d) % n
		steps = append(steps, Step{Send, q, q, q + 1})
	}
	return steps
}

// appendAllGather appends steps in which rank r sends its chunk to every peer and receives theirs.
func appendAllGather(steps []Step, r, n int) []Step {
	for d := 1; d < n; d++ {
		steps = append(steps, Step{Send, (r + d) % n, r, r + 1})
	}
	for d := 1; d < n; d++ {
		q := (r + n - d) % n // the rank whose dth send goes to r
		steps = append(steps, Step{Recv, q, q, q + 1})
	}
	return steps
}

// appendRankOrderReduce appends steps in which rank r receives a chunk from its peers among the
// first n ranks, reduces all inputs in rank order and finishes the chunk.
func appendRankOrderReduce(steps []Step, r, n, chunk int) []Step {
	steps = appendRecvReduce(steps, r, allRanks(n), chunk)
	return append(steps, Step{Finish, -1, chunk, chunk + 1})
}

// appendRecvReduce appends steps in which rank r reduces the values that ranks hold of a chunk, in
// order. It receives all but its own.
//
// RecvReduce would always start from the rank's own value. The accumulator lets that value take any
// position.
func appendRecvReduce(steps []Step, r int, ranks []int, chunk int) []Step {
	for i, q := range ranks {
		var op Op
		switch {
		case i == 0 && q == r:
			op = Load
		case i == 0:
			op = RecvLoad
		case q == r:
			op = Fold
		default:
			op = RecvFold
		}
		steps = append(steps, Step{op, q, chunk, chunk + 1})
	}
	return append(steps, Step{Store, -1, chunk, chunk + 1})
}

// allRanks returns the ranks 0 to n-1.
func allRanks(n int) []int {
	ranks := make([]int, n)
	for r := range ranks {
		ranks[r] = r
	}
	return ranks
}
