package allreduce

// recentCalls holds the compiled calls of the latest jobs that ran alone and were not persistent. A loop usually
// makes the same few calls again and again, and compiling one is a measurable part of a small job.
//
// A call gets a place of its own only when it recurs, so a program whose lengths keep changing allocates nothing. Only the
// latest call may keep its binding, because a binding keeps the caller's memory reachable.
type recentCalls struct {
	latest    *boundCall // first, or the call of a place
	latestKey uint64

	first  boundCall // for a call that has not been seen lately
	places [1 << recentBits]struct {
		key  uint64     // of the latest call that belonged here
		call *boundCall // nil until a call recurs
	}
}

const recentBits = 4

// callFor returns the boundCall for r, which becomes the latest. It may still be compiled for other arguments.
func (c *recentCalls) callFor(r *Request) *boundCall {
	key := uint64(r.Dst.Len()) + uint64(r.Src.Len())<<24 + uint64(r.Collective)<<56
	if c.latest != nil && key == c.latestKey {
		return c.latest
	}
	c.release()

	const golden = 0x9e3779b97f4a7c15 // 2⁶⁴/φ; the high bits of the product depend on all bits of the key
	place := &c.places[key*golden>>(64-recentBits)]
	switch {
	case place.key != key:
		place.key = key
		c.latest = &c.first
	case place.call == nil:
		place.call = new(boundCall)
		fallthrough
	default:
		c.latest = place.call
	}
	c.latestKey = key
	return c.latest
}

// release drops the references to the caller's memory.
func (c *recentCalls) release() {
	if b := c.latest; b != nil {
		b.binding.Release()
		b.dst = 0 // so that its next run does not count as a repetition
		b.src = 0
	}
}
