package program

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// uses records the latest accesses to a chunk in a flow.
type uses struct {
	writer  int32   // the latest operation that wrote it, or noOp
	readers []int32 // operations that have read it since
}

const noOp = -1

// compile turns the steps into operations: messages, and the reductions and copies between them.
func (c *compiler) compile() error {
	for _, s := range c.steps {
		for chunk := s.Lo; chunk < s.Hi; chunk++ {
			if err := c.step(s, c.index[chunk]); err != nil {
				return err
			}
		}
	}
	c.copyToResult()
	if c.mode == Encoded {
		c.decodeResult()
	}
	return nil
}

// step compiles a step for one chunk.
func (c *compiler) step(s schedule.Step, chunk int32) error {
	peer := int32(s.Peer)
	switch s.Op {
	case schedule.Send:
		from := c.local(chunk)
		if from.In == Nowhere {
			return errStep(s, "sends a chunk that the rank does not hold")
		}
		c.push(Op{Kind: Send, Chunk: chunk, Peer: peer, From: []Location{from}, Final: c.final[chunk]})

	case schedule.Recv:
		c.value[chunk] = c.target(chunk) // before push, so that addDeps does not take it for an operand
		c.final[chunk] = true
		c.push(Op{Kind: Receive, Chunk: chunk, Peer: peer, To: c.value[chunk], Final: true})

	case schedule.RecvReduce:
		local := c.local(chunk) // may push a copy, which then precedes the receive
		incoming := c.receiveOperand(chunk, peer)
		c.reduce(chunk, []Location{incoming, local})

	case schedule.RecvLoad, schedule.RecvFold:
		c.addOperand(chunk, c.receiveOperand(chunk, peer))

	case schedule.Load, schedule.Fold:
		if s.Peer != c.p.Rank {
			return errStep(s, "reads another rank's memory in a message-passing program")
		}
		c.addOperand(chunk, c.local(chunk))

	case schedule.Store:
		c.store(chunk)

	case schedule.Finish:
		c.finish(chunk)

	default:
		return errStep(s, "is not valid in a message-passing program")
	}
	return nil
}

// receiveOperand appends a receive into a new scratch buffer, which it returns.
func (c *compiler) receiveOperand(chunk, peer int32) Location {
	scratchBuf := c.nextScratchBuf()
	c.push(Op{Kind: Receive, Chunk: chunk, Peer: peer, To: scratchBuf})
	return scratchBuf
}

// copyToResult adds a copy for each result chunk whose final value is still in the source or a
// scratch buffer.
func (c *compiler) copyToResult() {
	for i, chunk := range c.p.Chunks {
		from := c.value[i]
		if !c.inResult(chunk) || from.In == Result || from.In == Nowhere {
			continue
		}
		if !c.wrote[i] {
			from = Location{In: Source} // a scratch buffer would hold only a staged copy of it
		}
		c.push(copyOp(int32(i), from, Location{In: Result}))
	}
}

// decodeResult adds a Decode for each chunk of the result.
func (c *compiler) decodeResult() {
	result := Location{In: Result}
	for i, chunk := range c.p.Chunks {
		if c.inResult(chunk) {
			c.push(Op{Kind: Decode, Chunk: int32(i), From: []Location{result}, To: result})
		}
	}
}

// addDeps derives the dependencies of o, which becomes operation i, and records its access to the
// chunk. A write depends on all earlier accesses to the chunk, a read on the last write, and a scratch buffer
// operand on the operation that fills the scratch buffer. A Copy counts as a read because it does not change
// the chunk's value, even in place.
func (c *compiler) addDeps(o *Op, i int32) {
	for _, from := range o.From {
		if from.In == Scratch {
			o.Deps = append(o.Deps, from.N)
		}
	}

	// A receive into a new scratch buffer overwrites nothing, so it need not wait. It counts as a write if the
	// scratch buffer becomes the chunk's value rather than an operand.
	if o.Kind == Receive && o.To.In == Scratch {
		if c.value[o.Chunk] == o.To {
			c.recordWrite(o.Chunk, i)
		}
		return
	}

	u := &c.uses[o.Chunk]
	if u.writer != noOp {
		o.Deps = append(o.Deps, u.writer)
	}
	if o.Kind == Receive || o.Kind == Reduce || o.Kind == Decode {
		o.Deps = append(o.Deps, u.readers...)
		c.recordWrite(o.Chunk, i)
	} else {
		u.readers = append(u.readers, i)
	}
}

// recordWrite records that operation i produces the chunk's new value.
func (c *compiler) recordWrite(chunk, i int32) {
	c.uses[chunk] = uses{writer: i}
	c.wrote[chunk] = true
}

// newFlow derives the routes, the reverse dependencies and the scratch buffer lifetimes of ops.
// localInputs is set if the unfinished values that local ranks exchange are all inputs.
func newFlow(ops []Op, local []int, localInputs bool) *Flow {
	f := &Flow{Ops: ops}
	f.assignRoutes(local, localInputs)
	f.countRoutes()

	f.freeScratchBufs() // adds dependencies, which addSuccessors must see
	f.addSuccessors()
	f.countScratchBufs()
	return f
}

// assignRoutes assigns the sends and receives to routes.
func (f *Flow) assignRoutes(local []int, localInputs bool) {
	for i := range f.Ops {
		o := &f.Ops[i]
		if !o.isMessage() {
			continue
		}

		rt := Route{Peer: int(o.Peer), Local: slices.Contains(local, int(o.Peer))}
		rt.Inputs = rt.Local && localInputs && !o.Final
		if o.Kind == Send {
			f.Out, o.Route = addToRoute(f.Out, rt, int32(i))
		} else {
			f.In, o.Route = addToRoute(f.In, rt, int32(i))
		}
	}
}

// addToRoute adds operation op to the route that is like rt, creating it if necessary. It returns the
// routes and the index of that one.
func addToRoute(routes []Route, rt Route, op int32) ([]Route, int32) {
	index := slices.IndexFunc(routes, func(r Route) bool { return r.Peer == rt.Peer && r.Inputs == rt.Inputs })
	if index < 0 {
		index = len(routes)
		routes = append(routes, rt)
	}
	routes[index].Ops = append(routes[index].Ops, op)
	return routes, int32(index)
}

// countRoutes computes InputRoutes and ScratchRoutes.
func (f *Flow) countRoutes() {
	sendsFromSource := func(i int32) bool { return f.Ops[i].From[0].In == Source }
	for _, rt := range f.Out {
		if !rt.Local && slices.ContainsFunc(rt.Ops, sendsFromSource) {
			f.InputRoutes++
		}
	}

	receivesIntoScratchBuf := func(i int32) bool { return f.Ops[i].To.In == Scratch }
	for _, rt := range f.In {
		if slices.ContainsFunc(rt.Ops, receivesIntoScratchBuf) {
			f.ScratchRoutes++
		}
	}
}

// countSenders computes Converges, and Senders of every route. f is a flow of rank.
func (f *Flow) countSenders(sched *schedule.Schedule, rank int) {
	senders, upstream := sched.Senders(rank)
	for i := range f.In {
		if rt := &f.In[i]; !rt.Local && !slices.Contains(upstream, rt.Peer) {
			rt.Senders = senders
		}
	}

	for i := range f.Out {
		rt := &f.Out[i]
		if senders, upstream := sched.Senders(rt.Peer); !rt.Local && !slices.Contains(upstream, rank) {
			rt.Senders = senders
		}
	}

	converges := func(rt Route) bool { return rt.Senders > 1 }
	f.Converges = slices.ContainsFunc(f.In, converges) || slices.ContainsFunc(f.Out, converges)
}

// connectedPeers returns, in ascending order, the peers of the routes that are not local.
func (f *Flow) connectedPeers() []int {
	var peers []int
	for _, rt := range slices.Concat(f.Out, f.In) {
		if !rt.Local {
			peers = append(peers, rt.Peer)
		}
	}
	slices.Sort(peers)
	return slices.Compact(peers)
}

// freeScratchBufs makes the last user of each scratch buffer depend on all other users and free the
// scratch buffer.
func (f *Flow) freeScratchBufs() {
	usersByScratchBuf := make([][]int32, len(f.Ops))
	for i, o := range f.Ops {
		for _, loc := range append(slices.Clone(o.From), o.To) {
			if loc.In == Scratch {
				usersByScratchBuf[loc.N] = append(usersByScratchBuf[loc.N], int32(i))
			}
		}
	}

	for scratchBuf, users := range usersByScratchBuf {
		if len(users) == 0 {
			continue
		}
		last := users[len(users)-1]
		for _, i := range users {
			if i != last { // an operation that reduces in its scratch buffer is listed twice
				f.Ops[last].Deps = append(f.Ops[last].Deps, i)
			}
		}
		f.Ops[last].Frees = append(f.Ops[last].Frees, int32(scratchBuf))
	}
}

// addSuccessors computes Roots, and Next and Consumes of every operation.
func (f *Flow) addSuccessors() {
	for i := range f.Ops {
		o := &f.Ops[i]
		slices.Sort(o.Deps)
		o.Deps = slices.Compact(o.Deps) // a duplicate would start the operation twice
		if o.isMessage() {
			continue // a message starts in the order of its route
		}

		if len(o.Deps) == 0 {
			f.Roots = append(f.Roots, int32(i))
		}
		for _, d := range o.Deps {
			f.Ops[d].Next = append(f.Ops[d].Next, int32(i))
		}
	}

	for i := range f.Ops {
		if f.FeedsReduce(int32(i)) {
			consumer := &f.Ops[f.Ops[i].Next[0]]
			consumer.Consumes = append(consumer.Consumes, int32(i))
		}
	}
}

// countScratchBufs computes ScratchBufs and PeakScratchBufs, assuming that operations run in order.
func (f *Flow) countScratchBufs() {
	counted := map[int32]bool{} // by scratch buffer: it has been added to inUse
	inUse := 0
	for _, i := range f.Roots { // roots all start immediately
		if f.allocatesScratchBuf(i) {
			counted[i] = true
			inUse++
		}
	}

	for i, o := range f.Ops {
		if f.allocatesScratchBuf(int32(i)) {
			f.ScratchBufs++
		}

		// The scratch buffer of an incoming operand counts only once a reduction keeps its output there.
		holdsScratchBuf := o.To.In == Scratch && !f.FeedsReduce(int32(i))
		if holdsScratchBuf && !counted[o.To.N] {
			counted[o.To.N] = true
			inUse++
		}
		f.PeakScratchBufs = max(f.PeakScratchBufs, inUse)

		for _, scratchBuf := range o.Frees {
			if counted[scratchBuf] {
				inUse--
			}
		}
	}
}

// allocatesScratchBuf reports whether operation i writes to a new scratch buffer, as opposed to that of
// an operand.
func (f *Flow) allocatesScratchBuf(i int32) bool { return f.Ops[i].To == Location{Scratch, i} }

// FeedsReduce reports whether operation i receives an operand of a reduction. Such a message counts
// as in flight until the reduction completes.
func (f *Flow) FeedsReduce(i int32) bool {
	o := &f.Ops[i]
	receivesIntoScratchBuf := o.Kind == Receive && o.To.In == Scratch
	return receivesIntoScratchBuf && len(o.Next) > 0 && f.Ops[o.Next[0]].Kind == Reduce
}

// MayBorrow reports whether the operand that operation i receives may stay in the sender's memory until
// it has been reduced, which delays the completion of the send. It may not if the reduction waits for a
// send of this rank: two ranks that exchange a chunk would then wait for each other.
func (f *Flow) MayBorrow(i int32) bool {
	if !f.FeedsReduce(i) {
		return false
	}
	reduction := &f.Ops[f.Ops[i].Next[0]]
	return !slices.ContainsFunc(reduction.Deps, func(dep int32) bool { return f.Ops[dep].Kind == Send })
}

// FinishOf returns the operation that does nothing but apply the operator's final step to the output of
// reduction i, and write it to the result. ok is false if there is none. A Scan has such an operation, because
// it must send the unfinished value to the next rank.
//
// That operation does not modify the scratch buffer that is being sent, so the engine may execute it right
// after i. But it must not be marked as done before those sends are, because it may free the scratch buffer.
func (f *Flow) FinishOf(i int32) (finish int32, ok bool) {
	scratchBuf := f.Ops[i].To
	if f.Ops[i].Kind != Reduce || scratchBuf.In != Scratch {
		return 0, false
	}

	mustPrecede := func(dep int32) bool {
		sendsScratchBuf := f.Ops[dep].Kind == Send && f.Ops[dep].From[0] == scratchBuf
		return dep > i && !sendsScratchBuf
	}
	for _, next := range f.Ops[i].Next {
		o := &f.Ops[next]
		onlyFinishes := o.Finish && len(o.From) == 1 && o.From[0] == scratchBuf && o.To.In == Result
		if onlyFinishes && !slices.ContainsFunc(o.Deps, mustPrecede) {
			return next, true
		}
	}
	return 0, false
}
