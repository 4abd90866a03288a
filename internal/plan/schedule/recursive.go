package schedule

import "slices"

// recursiveDoublingSteps implements AllReduce in log2(n) rounds. In round k, each rank exchanges
// its whole partial result with the rank at distance 2^k (Thakur, Rabenseifner and Gropp 2005). The
// lower rank's value is always the left operand, so the plan is [RankOrdered] but not
// [LeftToRight]. If n is not a power of two, the extra ranks participate through a neighbor.
func recursiveDoublingSteps(r int, s *Shape) []Step {
	return withPowerOfTwo(r, s.Ranks, 1, func(steps []Step, c core, i int) []Step {
		for d := 1; d < c.size; d *= 2 {
			steps = appendExchange(steps, r, c.rank(i^d), Step{Lo: 0, Hi: 1}, Step{Lo: 0, Hi: 1})
		}
		return append(steps, Step{Finish, -1, 0, 1})
	})
}

// A core is the largest power-of-two subset of the ranks. It excludes the even ranks below 2·extra,
// each of which is represented by the next odd rank.
type core struct{ size, extra int }

// rank returns the ith rank of the core.
func (c core) rank(i int) int {
	if i < c.extra {
		return 2*i + 1
	}
	return i + c.extra
}

// withPowerOfTwo extends a power-of-two algorithm to n ranks and returns the steps of rank r. An
// extra rank sends its input to its neighbor and receives the result. inner appends the steps of
// the ith core rank.
func withPowerOfTwo(r, n, chunks int, inner func(steps []Step, c core, i int) []Step) []Step {
	c := core{size: floorPowerOfTwo(n)}
	c.extra = n - c.size
	switch {
	case r >= 2*c.extra:
		return inner(nil, c, r-c.extra)
	case r%2 == 0:
		return []Step{{Send, r + 1, 0, chunks}, {Recv, r + 1, 0, chunks}}
	}
	steps := inner([]Step{{RecvReduce, r - 1, 0, chunks}}, c, r/2)
	return append(steps, Step{Send, r - 1, 0, chunks})
}

// floorPowerOfTwo returns the largest power of two that is at most n.
func floorPowerOfTwo(n int) int {
	p := 1
	for p*2 <= n {
		p *= 2
	}
	return p
}

// appendExchange appends steps in which rank r sends the chunks of out to peer, and receives and
// reduces the chunks of in. The lower rank's value is the left operand.
func appendExchange(steps []Step, r, peer int, out, in Step) []Step {
	steps = append(steps, Step{Send, peer, out.Lo, out.Hi})
	if peer < r {
		return append(steps, Step{RecvReduce, peer, in.Lo, in.Hi})
	}
	return append(steps, Step{Load, r, in.Lo, in.Hi}, Step{RecvFold, peer, in.Lo, in.Hi}, Step{Store, -1, in.Lo, in.Hi})
}

func halvingChunks(s *Shape) int { return floorPowerOfTwo(s.Ranks) }

func halvingScratch(s *Shape) Scratch { return Scratch{Chunks: halvingChunks(s)} }

// halvingDoublingSteps implements AllReduce as a recursive-halving ReduceScatter, at distances 1,
// 2, 4, …, followed by a recursive-doubling AllGather (Rabenseifner, "Optimization of collective
// reduction operations", 2004). It sends as few bytes as a ring in 2·log2(n) rounds. The plan is
// [RankOrdered] but not [LeftToRight]. If n is not a power of two, the extra ranks participate
// through a neighbor.
func halvingDoublingSteps(r int, s *Shape) []Step {
	return withPowerOfTwo(r, s.Ranks, halvingChunks(s), func(steps []Step, c core, i int) []Step {
		lo, hi := 0, c.size
		var sent []Step // by round; the AllGather receives the same ranges
		for d := 1; d < c.size; d *= 2 {
			mid := (lo + hi) / 2
			mine, theirs := Step{Lo: lo, Hi: mid}, Step{Lo: mid, Hi: hi}
			if i&d != 0 {
				mine, theirs = theirs, mine
			}
			steps = appendExchange(steps, r, c.rank(i^d), theirs, mine)
			sent = append(sent, theirs)
			lo, hi = mine.Lo, mine.Hi
		}
		steps = append(steps, Step{Finish, -1, lo, hi})
		for k, back := range slices.Backward(sent) {
			peer := c.rank(i ^ 1<<k)
			steps = append(steps, Step{Send, peer, lo, hi}, Step{Recv, peer, back.Lo, back.Hi})
			lo, hi = min(lo, back.Lo), max(hi, back.Hi)
		}
		return steps
	})
}
