package program

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/schedule"
)

// target is where the chunk's next value belongs: into the result, if that has it and the processor reaches it, else into a slot.
func (c *compiler) target(chunk int32, slot int32) Location {
	if c.inResult(c.p.Chunks[chunk]) && !c.staged {
		return Location{In: Result}
	}
	return Location{Slot, slot}
}

// addOperand takes what a Load or Fold adds: this rank's value, or the chunk in the memory of another.
func (c *compiler) addOperand(chunk int32, peer int) {
	from := Location{PeerSource, int32(peer)}
	if peer == c.p.Rank {
		from = c.local(chunk)
	}
	c.operands[chunk] = append(c.operands[chunk], from)
}

// local is where the rank's value of a chunk is. A staged program copies it from the source first.
func (c *compiler) local(chunk int32) Location {
	if c.staged && c.value[chunk].In == Source {
		i := c.push(Op{Kind: Copy, Chunk: chunk, From: []Location{c.value[chunk]}, To: Location{Slot, int32(len(c.ops))}})
		c.value[chunk] = c.ops[i].To
	}
	return c.value[chunk]
}

// finish applies the closing step to the chunk's value: within the fold that made it, if nobody has read it.
func (c *compiler) finish(chunk int32) {
	if producer := c.unreadProducer(chunk); producer != nil && producer.Kind == Reduce {
		producer.Finish = true
		return
	}
	c.reduce(chunk, []Location{c.local(chunk)})
	c.ops[len(c.ops)-1].Finish = true
}

// unreadProducer is the operation that made the chunk's value, if nothing has used that since.
func (c *compiler) unreadProducer(chunk int32) *Op {
	if c.uses == nil { // on shared memory
		return c.lastOn(chunk)
	}
	if u := &c.uses[chunk]; u.writer >= 0 && len(u.readers) == 0 {
		return &c.ops[u.writer]
	}
	return nil
}

// put copies the chunk's value to a peer's result, together with others if it can.
func (c *compiler) put(chunk int32, peer int) {
	to := Location{PeerResult, int32(peer)}
	switch last := c.lastOn(chunk); {
	case last == nil || last.Kind != Reduce && last.Kind != Copy:
		c.push(Op{Kind: Copy, Chunk: chunk, From: []Location{c.value[chunk]}, To: to})
	case last.To.In == Slot: // of no other use
		last.To = to
	default:
		last.CopyTo = append(last.CopyTo, to)
	}
}

// lastOn is the latest operation, if it is on the chunk.
func (c *compiler) lastOn(chunk int32) *Op {
	if n := len(c.ops); n > 0 && c.ops[n-1].Chunk == chunk && c.ops[n-1].Kind != Signal && c.ops[n-1].Kind != Await {
		return &c.ops[n-1]
	}
	return nil
}

// errStep refuses a step where it stands.
func errStep(s schedule.Step, reason string) error { return fmt.Errorf("step %v %s", s, reason) }

// reduce adds what is at these places, and has the chunk's value where the sum is.
func (c *compiler) reduce(chunk int32, from []Location) {
	to := c.target(chunk, int32(len(c.ops)))
	if to.In == Slot {
		if i := slices.IndexFunc(from, func(p Location) bool { return p.In == Slot }); i >= 0 {
			to = from[i] // which nobody else needs any more
		}
	}
	c.value[chunk] = to
	c.push(Op{Kind: Reduce, Chunk: chunk, From: from, To: to})
}

// push appends an operation and derives what it waits for: who writes a chunk waits for all that have used it, who reads it for the
// last writer, and who reads a slot for what comes there. A copy only reads: between this rank's buffers it changes nothing that
// others read, also where they are the same.
func (c *compiler) push(o Op) int32 {
	i := int32(len(c.ops))
	if c.uses == nil { // on shared memory everything runs in order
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
	case o.Kind == Receive && c.value[o.Chunk] == o.To: // the value passes through a slot
		u.writer, u.readers = i, nil
		c.wrote[o.Chunk] = true
	case o.Kind != Receive:
		u.readers = append(u.readers, i)
	}
	c.ops = append(c.ops, o)
	return i
}

// localChunks are the chunks that the rank has from the beginning and ends with, if nothing is added to them.
func (c *compiler) localChunks() (chunks []int) {
	r := c.p.Schedule
	if r.Collective.Reduces() {
		return nil
	}
	if r.Collective.HasPairBlocks() { // and no other of the many
		return []int{c.p.Rank*r.Ranks + c.p.Rank}
	}
	for chunk := range r.Chunks {
		if _, ok := c.layout.Source(c.p.Rank, chunk); ok && c.inResult(chunk) {
			chunks = append(chunks, chunk)
		}
	}
	return chunks
}

// inResult says that the rank's result has the chunk.
func (c *compiler) inResult(chunk int) bool {
	_, ok := c.layout.Result(c.p.Rank, chunk)
	return ok
}
