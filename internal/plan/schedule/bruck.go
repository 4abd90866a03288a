package schedule

// bruckSteps implements AllGather in ceil(log2(n)) rounds. In round k, rank r sends the blocks it
// has to rank r-2^k and receives as many from rank r+2^k; the last round moves only the missing
// blocks (Bruck et al., "Efficient algorithms for all-to-all communications in multiport
// message-passing systems", 1997). If n is a power of two, it uses recursive doubling instead,
// which needs half as many connections (Thakur, Rabenseifner and Gropp 2005).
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

// appendWrapped appends s, split in two if its chunk range wraps around at n.
func appendWrapped(steps []Step, s Step, n int) []Step {
	if s.Hi <= n {
		return append(steps, s)
	}
	return append(steps, Step{s.Op, s.Peer, s.Lo, n}, Step{s.Op, s.Peer, 0, s.Hi - n})
}
