package schedule

import "slices"

// Halving returns the AllReduce of n ranks by recursive halving and doubling: a
// ReduceScatter in which each round exchanges half of what is left with the rank
// at distance 1, 2, 4, …, and an AllGather that goes the same way back
// (Rabenseifner, "Optimization of collective reduction operations", 2004). It
// sends as little as a ring in 2·log2(n) rounds. Contributions are added in rank
// order, though not from left to right. When n is no power of two, the ranks
// beyond one take part through a neighbour. It panics when n < 1.
func Halving(n int) Plan { return planOf(AllReduce, "halving-doubling", n, 0) }

func halvingChunks(s *Shape) int { return floorPowerOfTwo(s.Ranks) }

func halvingDoublingSteps(r int, s *Shape) []Step {
	return withPowerOfTwo(r, s.Ranks, halvingChunks(s), func(steps []Step, c core, i int) []Step {
		lo, hi := 0, c.size
		var sent []Step // what went to the peer in each round, to come back finished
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
