package schedule

// flatSteps implements AllReduce in one hop: every rank sends its whole buffer to every peer and
// reduces all buffers in rank order. It sends n-1 copies, so it suits small buffers.
func flatSteps(r int, s *Shape) (steps []Step) {
	n := s.Ranks
	for d := 1; d < n; d++ {
		steps = append(steps, Step{Send, (r + d) % n, 0, 1})
	}
	return appendRankOrderReduce(steps, r, n, 0)
}

// flatReduceScatterSteps sends each block directly to its owner, which reduces it in rank order.
func flatReduceScatterSteps(r int, s *Shape) []Step {
	return appendRankOrderReduce(appendScatter(nil, r, s.Ranks), r, s.Ranks, r)
}

// flatAllGatherSteps sends each rank's block directly to every peer.
func flatAllGatherSteps(r int, s *Shape) []Step { return appendAllGather(nil, r, s.Ranks) }

// flatBroadcastSteps sends the root's buffer directly to every peer.
func flatBroadcastSteps(r int, s *Shape) (steps []Step) {
	if r != s.Root {
		return []Step{{Recv, s.Root, 0, 1}}
	}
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
		q := (r + n - d) % n
		steps = append(steps, Step{Recv, q, q, q + 1})
	}
	return steps
}

// appendRankOrderReduce appends steps in which rank r receives a chunk from its peers among the
// first n ranks and reduces all inputs in rank order.
func appendRankOrderReduce(steps []Step, r, n, chunk int) []Step {
	return append(appendRecvReduce(steps, r, allRanks(n), chunk), Step{Finish, -1, chunk, chunk + 1})
}

// appendRecvReduce appends steps in which rank r reduces the values that ranks hold of a chunk, in
// order. It receives all but its own.
func appendRecvReduce(steps []Step, r int, ranks []int, chunk int) []Step {
	for i, q := range ranks {
		op := RecvFold
		switch {
		case q == r && i == 0:
			op = Load
		case q == r:
			op = Fold
		case i == 0:
			op = RecvLoad
		}
		steps = append(steps, Step{op, q, chunk, chunk + 1})
	}
	return append(steps, Step{Store, -1, chunk, chunk + 1})
}
