package allreduce

// recentCalls holds the compiled calls of the latest collectives that ran alone and were not persistent. A loop usually
// makes the same few calls again and again, and compiling one takes as long as running a small one.
//
// Only the latest call may keep its binding, because a binding keeps the caller's memory reachable.
type recentCalls struct {
	calls  [1 << recentBits]*boundCall // by a hash of the arguments; nil until first used
	latest *boundCall
}

const recentBits = 4

// callFor makes the call in which r belongs the latest, and returns it. It may still be compiled for other arguments.
func (c *recentCalls) callFor(r *Request) *boundCall {
	const golden = 0x9e3779b97f4a7c15 // 2⁶⁴/φ; the high bits of the product depend on all bits of the sum
	sum := uint64(r.Dst.Len()) + uint64(r.Src.Len())<<20 + uint64(r.Collective)<<40
	b := &c.calls[sum*golden>>(64-recentBits)]
	if *b != c.latest || *b == nil {
		c.replaceLatest(b)
	}
	return *b
}

func (c *recentCalls) replaceLatest(b **boundCall) {
	c.release()
	if *b == nil {
		*b = new(boundCall)
	}
	c.latest = *b
}

// release drops the references to the caller's memory.
func (c *recentCalls) release() {
	if b := c.latest; b != nil {
		b.binding.Release()
		b.dst = 0 // so that its next run does not count as a repetition
		b.src = 0
	}
}
