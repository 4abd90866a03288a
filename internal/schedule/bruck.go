package schedule

// BruckAllGather returns the AllGather of n ranks in log2(n) rounds, rounded up: in round k every
// rank passes all blocks that it has to the rank 2^k before it, and gets as many from the one 2^k
// behind it; in the last, those that are missing (Bruck and others, "Efficient algorithms for
// all-to-all communications in multiport message-passing systems", 1997). If n is a power of two,
// the rank whose number differs in bit k takes the place of both: half as many connections do
// (recursive doubling; Thakur, Rabenseifner and Gropp 2005). It panics when n < 1.
func BruckAllGather(n int) Plan { return planOf(AllGather, "bruck", n, 0) }

func bruckSteps(r int, s *Shape) (steps []Step) {
	n := s.Ranks
	for d := 1; d < n; d *= 2 {
		blocks, to, from := min(d, n-d), (r+n-d)%n, (r+d)%n
		mine, theirs := r, from
		if floorPowerOfTwo(n) == n {
			to, from = r^d, r^d
			mine, theirs = r&^(d-1), from&^(d-1)
		}
		steps = appendWrapped(steps, Step{Send, to, mine, mine + blocks}, n)
		steps = appendWrapped(steps, Step{Recv, from, theirs, theirs + blocks}, n)
	}
	return steps
}

// appendWrapped appends a step on chunks that may go on at 0 behind the last of n.
func appendWrapped(steps []Step, s Step, n int) []Step {
	if s.Hi <= n {
		return append(steps, s)
	}
	return append(steps, Step{s.Op, s.Peer, s.Lo, n}, Step{s.Op, s.Peer, 0, s.Hi - n})
}
