package schedule

import "slices"

func halvingChunks(s *Shape) int { return floorPowerOfTwo(s.Ranks) }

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
