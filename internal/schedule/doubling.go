package schedule

// Doubling returns the AllReduce of n ranks by recursive doubling: in round k
// every rank exchanges all it has with the rank at distance 2^k, so that after
// log2(n) rounds each has added everything (Thakur, Rabenseifner and Gropp 2005).
// The lower rank's partial sum is always the left operand, so contributions are
// added in rank order, though not from left to right. When n is no power of two,
// the ranks beyond one take part through a neighbour. It panics when n < 1.
func Doubling(n int) Plan { return planOf(AllReduce, "recursive-doubling", n, 0) }

func recursiveDoublingSteps(r int, s *Shape) []Step {
	return withPowerOfTwo(r, s.Ranks, 1, func(steps []Step, c core, i int) []Step {
		for d := 1; d < c.size; d *= 2 {
			steps = appendExchange(steps, r, c.rank(i^d), Step{Lo: 0, Hi: 1}, Step{Lo: 0, Hi: 1})
		}
		return append(steps, Step{Finish, -1, 0, 1})
	})
}

// core is a power of two of ranks. Those beyond it are extra: each even one of the first 2·extra
// takes part through the odd one after it.
type core struct{ size, extra int }

// rank is the i-th rank of the core.
func (c core) rank(i int) int {
	if i < c.extra {
		return 2*i + 1
	}
	return i + c.extra
}

// withPowerOfTwo returns the steps of rank r of n: an extra one hands over its contribution to all
// chunks and gets the result; the others do what inner appends for the i-th of the core.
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

// floorPowerOfTwo is the largest power of two that is not above n.
func floorPowerOfTwo(n int) int {
	p := 1
	for p*2 <= n {
		p *= 2
	}
	return p
}

// appendExchange appends the steps of rank r that send peer the chunks of out and
// add what peer sends of in, the lower rank's sum on the left.
func appendExchange(steps []Step, r, peer int, out, in Step) []Step {
	steps = append(steps, Step{Send, peer, out.Lo, out.Hi})
	if peer < r {
		return append(steps, Step{RecvReduce, peer, in.Lo, in.Hi})
	}
	return append(steps, Step{Load, r, in.Lo, in.Hi}, Step{RecvFold, peer, in.Lo, in.Hi}, Step{Store, -1, in.Lo, in.Hi})
}
