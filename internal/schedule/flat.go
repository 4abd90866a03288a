package schedule

// Flat returns the AllReduce of n ranks in which every rank sends its whole
// buffer to every other, and each adds all of them in rank order. One hop is all
// there is, at the price of n-1 times the bytes: it is for small messages. It
// panics when n < 1.
func Flat(n int) Plan { return planOf(AllReduce, "flat", n, 0) }

func flatSteps(r int, s *Shape) (steps []Step) {
	n := s.Ranks
	for d := 1; d < n; d++ {
		steps = append(steps, Step{Send, (r + d) % n, 0, 1})
	}
	return appendRankOrderReduce(steps, r, n, 0)
}

// FlatReduceScatter returns the ReduceScatter of n ranks in which every rank sends
// each other its block, and each adds its own block in rank order. It panics when
// n < 1.
func FlatReduceScatter(n int) Plan { return planOf(ReduceScatter, "flat", n, 0) }

func flatReduceScatterSteps(r int, s *Shape) []Step {
	return appendRankOrderReduce(appendScatter(nil, r, s.Ranks), r, s.Ranks, r)
}

// FlatAllGather returns the AllGather of n ranks in which every rank sends its
// block to every other. It panics when n < 1.
func FlatAllGather(n int) Plan { return planOf(AllGather, "flat", n, 0) }

func flatAllGatherSteps(r int, s *Shape) []Step { return appendAllGather(nil, r, s.Ranks) }

// FlatBroadcast returns the Broadcast of n ranks in which root sends to every
// other. It panics when n < 1.
func FlatBroadcast(n, root int) Plan { return planOf(Broadcast, "flat", n, root) }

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

// appendScatter appends the steps with which rank r sends every other rank its
// chunk, nearest first, so that not all ranks send to one.
func appendScatter(steps []Step, r, n int) []Step {
	for d := 1; d < n; d++ {
		q := (r + d) % n
		steps = append(steps, Step{Send, q, q, q + 1})
	}
	return steps
}

// appendAllGather appends the steps with which rank r sends its chunk to every
// other rank and receives theirs.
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

// appendRankOrderReduce appends the sum of a chunk, in rank order, of what the other
// ranks send to rank r and of its own contribution.
func appendRankOrderReduce(steps []Step, r, n, chunk int) []Step {
	for q := range n {
		op := RecvFold
		switch {
		case q == r && q == 0:
			op = Load
		case q == r:
			op = Fold
		case q == 0:
			op = RecvLoad
		}
		steps = append(steps, Step{op, q, chunk, chunk + 1})
	}
	return append(steps, Step{Store, -1, chunk, chunk + 1}, Step{Finish, -1, chunk, chunk + 1})
}
