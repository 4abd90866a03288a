package program

import (
	"fmt"
	"maps"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A compiler tracks the location of each chunk's value through one rank's steps. Its methods take a
// chunk as an int32 index in Program.Chunks, and as an int if they need its number in the plan.
type compiler struct {
	p      *Program
	layout schedule.Layout // chunk ownership only; lengths are zero
	steps  []schedule.Step
	mode   Mode
	ops    []Op // operations so far

	index    map[int]int32 // maps a chunk number to its index in Program.Chunks
	value    []Location    // by chunk: location of the current value
	operands [][]Location  // by chunk: operands accumulated so far
	wrote    []bool        // by chunk: modified by this rank
	final    []bool        // by chunk: the value is not reduced any further
	uses     []uses        // by chunk
}

// newCompiler sets p.Chunks and returns a compiler whose values are still in the source.
func newCompiler(p *Program, steps []schedule.Step, mode Mode) *compiler {
	c := &compiler{
		p:      p,
		layout: p.Schedule.Layout(1, 0),
		steps:  steps,
		mode:   mode,
	}
	p.Chunks = c.usedChunks()

	n := len(p.Chunks)
	c.index = make(map[int]int32, n)
	c.value = make([]Location, n)
	c.operands = make([][]Location, n)
	c.wrote = make([]bool, n)
	c.final = make([]bool, n)
	c.uses = make([]uses, n)
	for i, chunk := range p.Chunks {
		c.uses[i].writer = noOp
		c.index[chunk] = int32(i)
		if c.inSource(p.Rank, chunk) {
			c.value[i] = Location{In: Source}
		}
	}
	return c
}

// usedChunks returns, in ascending order, the chunks that this rank works on or copies to its result.
func (c *compiler) usedChunks() []int {
	used := map[int]bool{}
	for _, s := range c.steps {
		for chunk := s.Lo; chunk < s.Hi; chunk++ {
			used[chunk] = true
		}
	}
	for _, chunk := range c.localChunks() {
		used[chunk] = true
	}
	return slices.Sorted(maps.Keys(used))
}

// localChunks returns the chunks that move unchanged from this rank's source to its result.
func (c *compiler) localChunks() []int {
	sched := c.p.Schedule
	rank := c.p.Rank
	if sched.Collective.Reduces() {
		return nil
	}
	if sched.Collective.HasPairBlocks() { // avoid scanning all n² chunks
		toItself := rank*sched.Ranks + rank
		return []int{toItself}
	}

	var chunks []int
	for chunk := range sched.Chunks {
		if c.inSource(rank, chunk) && c.inResult(chunk) {
			chunks = append(chunks, chunk)
		}
	}
	return chunks
}

// inSource reports whether the source of rank contains chunk.
func (c *compiler) inSource(rank, chunk int) bool {
	_, ok := c.layout.Source(rank, chunk)
	return ok
}

// inResult reports whether this rank's result contains chunk.
func (c *compiler) inResult(chunk int) bool {
	_, ok := c.layout.Result(c.p.Rank, chunk)
	return ok
}

// nextScratchBuf returns the scratch buffer of the operation that is pushed next. A scratch buffer is
// named after the operation that allocates it.
func (c *compiler) nextScratchBuf() Location { return Location{Scratch, int32(len(c.ops))} }

// target returns where the next operation should put the chunk's new value: in the result buffer if
// that contains the chunk and the program is not staged, and in a new scratch buffer otherwise.
func (c *compiler) target(chunk int32) Location {
	if c.inResult(c.p.Chunks[chunk]) && c.mode != Staged {
		return Location{In: Result}
	}
	return c.nextScratchBuf()
}

// local returns the location of this rank's value of a chunk. A staged program first copies it from
// the source to a scratch buffer, so the call may push an operation.
func (c *compiler) local(chunk int32) Location {
	if c.mode == Staged && c.value[chunk].In == Source {
		scratchBuf := c.nextScratchBuf()
		c.push(copyOp(chunk, c.value[chunk], scratchBuf))
		c.value[chunk] = scratchBuf
	}
	return c.value[chunk]
}

// addOperand adds an operand to the chunk's accumulator. The compiler emits no operation for it yet. It only
// collects the operands, and store reduces all of them in one operation.
func (c *compiler) addOperand(chunk int32, from Location) {
	c.operands[chunk] = append(c.operands[chunk], from)
}

// store reduces all operands of the chunk's accumulator in one operation.
func (c *compiler) store(chunk int32) {
	c.reduce(chunk, c.operands[chunk])
	c.operands[chunk] = nil
}

// reduce appends a reduction of the given operands and makes its output the chunk's value.
func (c *compiler) reduce(chunk int32, from []Location) {
	to := c.target(chunk)
	if c.convertsPartials() { // a partial result does not fit in the result buffer; see finish
		to = c.nextScratchBuf()
	}
	if to.In == Scratch {
		if i := slices.IndexFunc(from, func(loc Location) bool { return loc.In == Scratch }); i >= 0 {
			to = from[i] // reuse an operand's scratch buffer
		}
	}

	c.value[chunk] = to
	c.push(Op{Kind: Reduce, Chunk: chunk, From: from, To: to})
}

// convertsPartials reports whether partial results have another type than the buffers.
func (c *compiler) convertsPartials() bool { return c.mode == Widened || c.mode == Encoded }

// finish applies the operator's final step to a chunk. It is fused into the preceding reduction
// unless another operation reads the unfinished value.
func (c *compiler) finish(chunk int32) {
	producer := c.unreadProducer(chunk)
	if producer == nil || producer.Kind != Reduce {
		// Add a reduction of one operand to carry the final step.
		operand := c.local(chunk)
		c.reduce(chunk, []Location{operand})
		producer = c.lastOp()
	}
	producer.Finish = true
	c.final[chunk] = true

	// A finished value fits in the result again.
	if c.convertsPartials() && c.inResult(c.p.Chunks[chunk]) {
		producer.To = Location{In: Result}
		c.value[chunk] = producer.To
	}
}

// unreadProducer returns the operation that produced the chunk's value, or nil if the value has
// been read since.
func (c *compiler) unreadProducer(chunk int32) *Op {
	if u := &c.uses[chunk]; u.writer != noOp && len(u.readers) == 0 {
		return &c.ops[u.writer]
	}
	return nil
}

// lastOp returns the most recent operation, or nil.
func (c *compiler) lastOp() *Op {
	if len(c.ops) == 0 {
		return nil
	}
	return &c.ops[len(c.ops)-1]
}

// push appends o to the program.
func (c *compiler) push(o Op) {
	c.addDeps(&o, int32(len(c.ops)))
	c.ops = append(c.ops, o)
}

func copyOp(chunk int32, from, to Location) Op {
	return Op{Kind: Copy, Chunk: chunk, From: []Location{from}, To: to}
}

// errStep returns the error for an invalid step.
func errStep(s schedule.Step, reason string) error { return fmt.Errorf("step %v %s", s, reason) }
