package program

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A compiler tracks the location of each chunk's value through one rank's steps.
type compiler struct {
	p        *Program
	layout   schedule.Layout // chunk ownership only; lengths are zero
	steps    []schedule.Step
	mode     Mode
	index    map[int]int32 // maps a chunk number to its index in Program.Chunks
	value    []Location    // by chunk: location of the current value
	operands [][]Location  // by chunk: operands accumulated so far
	wrote    []bool        // by chunk: modified by this rank
	final    []bool        // by chunk: the value is not reduced any further
	ops      []Op          // operations so far
	uses     []uses        // by chunk; nil in a shared-memory program
}

func newCompiler(p *Program, steps []schedule.Step, mode Mode) *compiler {
	c := &compiler{p: p, layout: p.Schedule.Layout(1, 0), steps: steps, mode: mode, index: map[int]int32{}}
	for _, s := range steps {
		for chunk := s.Lo; chunk < s.Hi && !isSignal(s.Op); chunk++ {
			c.index[chunk] = 0
		}
	}
	for _, chunk := range c.localChunks() {
		c.index[chunk] = 0
	}
	for chunk := range c.index {
		p.Chunks = append(p.Chunks, chunk)
	}
	slices.Sort(p.Chunks)
	for i, chunk := range p.Chunks {
		c.index[chunk] = int32(i)
		v := Location{}
		if _, ok := c.layout.Source(p.Rank, chunk); ok {
			v.In = Source
		}
		c.value = append(c.value, v)
	}
	c.operands, c.wrote = make([][]Location, len(p.Chunks)), make([]bool, len(p.Chunks))
	c.final = make([]bool, len(p.Chunks))
	return c
}

func isSignal(o schedule.Op) bool { return o == schedule.Signal || o == schedule.Await }

// target returns the destination for the chunk's next value: the result buffer if it contains the
// chunk and the program is not staged, and the given slot otherwise.
func (c *compiler) target(chunk int32, slot int32) Location {
	if c.inResult(c.p.Chunks[chunk]) && c.mode != Staged {
		return Location{In: Result}
	}
	return Location{Slot, slot}
}

// addOperand records the operand of a Load or Fold step.
func (c *compiler) addOperand(chunk int32, peer int) {
	from := Location{PeerSource, int32(peer)}
	if peer == c.p.Rank {
		from = c.local(chunk)
	}
	c.operands[chunk] = append(c.operands[chunk], from)
}

// local returns the location of this rank's value of a chunk. A staged program first copies it from
// the source to a slot.
func (c *compiler) local(chunk int32) Location {
	if c.mode == Staged && c.value[chunk].In == Source {
		i := c.push(Op{Kind: Copy, Chunk: chunk, From: []Location{c.value[chunk]}, To: Location{Slot, int32(len(c.ops))}})
		c.value[chunk] = c.ops[i].To
	}
	return c.value[chunk]
}

// finish applies the operator's final step to a chunk. It is fused into the preceding reduction
// unless another operation reads the unfinished value.
func (c *compiler) finish(chunk int32) {
	producer := c.unreadProducer(chunk)
	if producer == nil || producer.Kind != Reduce {
		c.reduce(chunk, []Location{c.local(chunk)})
		producer = &c.ops[len(c.ops)-1]
	}
	producer.Finish, c.final[chunk] = true, true
	if c.mode == Widened && c.inResult(c.p.Chunks[chunk]) {
		producer.To = Location{In: Result}
		c.value[chunk] = producer.To
	}
}

// unreadProducer returns the operation that produced the chunk's value, or nil if the value has
// been read since.
func (c *compiler) unreadProducer(chunk int32) *Op {
	if c.uses == nil { // shared-memory program
		return c.lastOn(chunk)
	}
	if u := &c.uses[chunk]; u.writer >= 0 && len(u.readers) == 0 {
		return &c.ops[u.writer]
	}
	return nil
}

// put copies the chunk's value to a peer's result, fused with the previous operation if possible.
func (c *compiler) put(chunk int32, peer int) {
	to := Location{PeerResult, int32(peer)}
	switch last := c.lastOn(chunk); {
	case last == nil || last.Kind != Reduce && last.Kind != Copy:
		c.push(Op{Kind: Copy, Chunk: chunk, From: []Location{c.value[chunk]}, To: to})
	case last.To.In == Slot: // the slot has no other reader, so bypass it
		last.To = to
	default:
		last.CopyTo = append(last.CopyTo, to)
	}
}

// lastOn returns the most recent operation if it works on chunk, and nil otherwise.
func (c *compiler) lastOn(chunk int32) *Op {
	if n := len(c.ops); n > 0 && c.ops[n-1].Chunk == chunk && c.ops[n-1].Kind != Signal && c.ops[n-1].Kind != Await {
		return &c.ops[n-1]
	}
	return nil
}

// errStep returns the error for an invalid step.
func errStep(s schedule.Step, reason string) error { return fmt.Errorf("step %v %s", s, reason) }

// reduce appends a reduction of the given operands and makes its output the chunk's value.
func (c *compiler) reduce(chunk int32, from []Location) {
	to := c.target(chunk, int32(len(c.ops)))
	if c.mode == Widened {
		to = Location{Slot, int32(len(c.ops))}
	}
	if to.In == Slot {
		if i := slices.IndexFunc(from, func(loc Location) bool { return loc.In == Slot }); i >= 0 {
			to = from[i] // reuse an operand's slot
		}
	}
	c.value[chunk] = to
	c.push(Op{Kind: Reduce, Chunk: chunk, From: from, To: to})
}

// push appends o, derives its dependencies and returns its index. A write depends on all earlier
// accesses to the chunk, a read on the last write, and a slot operand on the operation that fills
// the slot. A Copy counts as a read because it does not change the chunk's value, even in place.
func (c *compiler) push(o Op) int32 {
	i := int32(len(c.ops))
	if c.uses == nil { // shared-memory operations run in order
		c.ops = append(c.ops, o)
		return i
	}
	u := &c.uses[o.Chunk]
	for _, from := range o.From {
		if from.In == Slot {
			o.Deps = append(o.Deps, from.N)
		}
	}
	writes := o.Kind == Receive && o.To.In != Slot || o.Kind == Reduce
	if u.writer >= 0 && o.Kind != Receive || u.writer >= 0 && writes {
		o.Deps = append(o.Deps, u.writer)
	}
	switch {
	case writes:
		o.Deps = append(o.Deps, u.readers...)
		u.writer, u.readers = i, nil
		c.wrote[o.Chunk] = true
	case o.Kind == Receive && c.value[o.Chunk] == o.To: // the slot now holds the chunk's value
		u.writer, u.readers = i, nil
		c.wrote[o.Chunk] = true
	case o.Kind != Receive:
		u.readers = append(u.readers, i)
	}
	c.ops = append(c.ops, o)
	return i
}

// localChunks returns the chunks that move unchanged from this rank's source to its result.
func (c *compiler) localChunks() (chunks []int) {
	sched := c.p.Schedule
	if sched.Collective.Reduces() {
		return nil
	}
	if sched.Collective.HasPairBlocks() { // avoid scanning all n² chunks
		return []int{c.p.Rank*sched.Ranks + c.p.Rank}
	}
	for chunk := range sched.Chunks {
		if _, ok := c.layout.Source(c.p.Rank, chunk); ok && c.inResult(chunk) {
			chunks = append(chunks, chunk)
		}
	}
	return chunks
}

// inResult reports whether this rank's result contains chunk.
func (c *compiler) inResult(chunk int) bool {
	_, ok := c.layout.Result(c.p.Rank, chunk)
	return ok
}
