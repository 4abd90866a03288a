package program

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// uses records the latest accesses to a chunk in a flow.
type uses struct {
	writer  int32   // the latest operation that wrote it, or -1
	readers []int32 // operations that have read it since
}

// compileFlow compiles message steps and the reductions and copies between them. Messages to
// and from the local ranks use local routes.
func (c *compiler) compileFlow(local []int) error {
	c.uses = make([]uses, len(c.p.Chunks))
	for i := range c.uses {
		c.uses[i].writer = -1
	}
	for _, s := range c.steps {
		for chunk := s.Lo; chunk < s.Hi; chunk++ {
			if err := c.flowStep(s, c.index[chunk]); err != nil {
				return err
			}
		}
	}
	c.copyToResult()
	f := &Flow{Ops: c.ops}
	f.route(local, c.p.Schedule.Collective.Reduces())
	f.link()
	for _, rt := range slices.Concat(f.Out, f.In) {
		if i, found := slices.BinarySearch(c.p.Peers, rt.Peer); !found && !rt.Local {
			c.p.Peers = slices.Insert(c.p.Peers, i, rt.Peer)
		}
	}
	c.p.Flow = f
	return nil
}

// flowStep compiles a step of a flow for one chunk.
func (c *compiler) flowStep(s schedule.Step, chunk int32) error {
	next := int32(len(c.ops))
	switch s.Op {
	case schedule.Send:
		from := c.local(chunk)
		if from.In == Nowhere {
			return errStep(s, "sends a chunk that the rank does not hold")
		}
		c.push(Op{Kind: Send, Chunk: chunk, Peer: int32(s.Peer), From: []Location{from}, Final: c.final[chunk]})
	case schedule.Recv:
		c.value[chunk], c.final[chunk] = c.target(chunk, next), true
		c.push(Op{Kind: Receive, Chunk: chunk, Peer: int32(s.Peer), To: c.value[chunk], Final: true})
	case schedule.RecvReduce, schedule.RecvLoad, schedule.RecvFold:
		local := Location{}
		if s.Op == schedule.RecvReduce {
			local = c.local(chunk)
			next = int32(len(c.ops))
		}
		c.push(Op{Kind: Receive, Chunk: chunk, Peer: int32(s.Peer), To: Location{Slot, next}})
		if s.Op == schedule.RecvReduce {
			c.reduce(chunk, []Location{{Slot, next}, local})
		} else {
			c.operands[chunk] = append(c.operands[chunk], Location{Slot, next})
		}
	case schedule.Load, schedule.Fold:
		if s.Peer != c.p.Rank {
			return errStep(s, "reads another rank's memory in a message-passing program")
		}
		c.addOperand(chunk, s.Peer)
	case schedule.Store:
		c.reduce(chunk, c.operands[chunk])
		c.operands[chunk] = nil
	case schedule.Finish:
		c.finish(chunk)
	default:
		return errStep(s, "is not valid in a message-passing program")
	}
	return nil
}

// copyToResult adds a copy for each result chunk whose final value is still in the source or a
// slot.
func (c *compiler) copyToResult() {
	for i, chunk := range c.p.Chunks {
		i, from := int32(i), c.value[i]
		if !c.inResult(chunk) || from.In == Result || from.In == Nowhere {
			continue
		}
		if !c.wrote[i] {
			from = Location{In: Source}
		}
		c.push(Op{Kind: Copy, Chunk: i, From: []Location{from}, To: Location{In: Result}})
	}
}

// link computes the dependents and slot lifetimes of the operations.
func (f *Flow) link() {
	f.freeSlots()
	for i := range f.Ops {
		o := &f.Ops[i]
		slices.Sort(o.Deps)
		o.Deps = slices.Compact(o.Deps) // a duplicate would start the operation twice
		if o.Kind != Send && o.Kind != Receive {
			if len(o.Deps) == 0 {
				f.Roots = append(f.Roots, int32(i))
			}
			for _, d := range o.Deps {
				f.Ops[d].Next = append(f.Ops[d].Next, int32(i))
			}
		}
	}
	for i := range f.Ops {
		if f.FeedsReduce(int32(i)) {
			consumer := &f.Ops[f.Ops[i].Next[0]]
			consumer.Consumes = append(consumer.Consumes, int32(i))
		}
	}
	for _, rt := range f.Out {
		if !rt.Local && slices.ContainsFunc(rt.Ops, func(i int32) bool { return f.Ops[i].From[0].In == Source }) {
			f.InputRoutes++
		}
	}
	for _, rt := range f.In {
		if slices.ContainsFunc(rt.Ops, func(i int32) bool { return f.Ops[i].To.In == Slot }) {
			f.SlotRoutes++
		}
	}
	f.countSlots()
}

// route assigns the sends and receives to routes.
func (f *Flow) route(local []int, reduces bool) {
	for i := range f.Ops {
		o, routes := &f.Ops[i], &f.Out
		if o.Kind == Receive {
			routes = &f.In
		} else if o.Kind != Send {
			continue
		}
		rt := Route{Peer: int(o.Peer), Local: slices.Contains(local, int(o.Peer))}
		rt.Inputs = rt.Local && reduces && !o.Final
		index := slices.IndexFunc(*routes, func(r Route) bool { return r.Peer == rt.Peer && r.Inputs == rt.Inputs })
		if index < 0 {
			index = len(*routes)
			*routes = append(*routes, rt)
		}
		o.Route, (*routes)[index].Ops = int32(index), append((*routes)[index].Ops, int32(i))
	}
}

// freeSlots makes the last user of each slot depend on all other users and free the slot.
func (f *Flow) freeSlots() {
	users := make([][]int32, len(f.Ops))
	for i, o := range f.Ops {
		for _, loc := range append(slices.Clone(o.From), o.To) {
			if loc.In == Slot {
				users[loc.N] = append(users[loc.N], int32(i))
			}
		}
	}
	for slot, consumers := range users {
		if len(consumers) == 0 {
			continue
		}
		last := consumers[len(consumers)-1]
		for _, i := range consumers {
			if i != last {
				f.Ops[last].Deps = append(f.Ops[last].Deps, i)
			}
		}
		f.Ops[last].Frees = append(f.Ops[last].Frees, int32(slot))
	}
}

// countSlots computes Slots and PeakSlots, assuming that operations run in order.
func (f *Flow) countSlots() {
	held, n := map[int32]bool{}, 0
	for _, i := range f.Roots { // roots all start immediately
		if f.Ops[i].To == (Location{Slot, i}) {
			held[i] = true
			n++
		}
	}
	for i, o := range f.Ops {
		if o.To == (Location{Slot, int32(i)}) {
			f.Slots++
		}
		if o.To.In == Slot && !f.FeedsReduce(int32(i)) && !held[o.To.N] {
			held[o.To.N] = true
			n++
		}
		f.PeakSlots = max(f.PeakSlots, n)
		for _, slot := range o.Frees {
			if held[slot] {
				n--
			}
		}
	}
}

// FeedsReduce reports whether operation i receives an operand of a reduction. Such a message counts
// as in flight until the reduction completes.
func (f *Flow) FeedsReduce(i int32) bool {
	return f.Ops[i].Kind == Receive && f.Ops[i].To.In == Slot && len(f.Ops[i].Next) > 0 && f.Ops[f.Ops[i].Next[0]].Kind == Reduce
}
