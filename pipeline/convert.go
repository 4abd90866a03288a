package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// A job with a wire datatype (Job.Wire) sends and reduces its elements in another form than its buffers
// hold: prescaled, or widened from float16 to float32, for example. The flow converts each sub-chunk of
// the input just before it is sent or reduced, and converts it back in the reduction that finishes it.
// Conversions have their own slots, so receives cannot starve them.

// Indexes into flowState.reserved. The slots that follow them form a stack for convertForSend, which
// never takes so many that it reaches these.
const (
	reservedForReductions = 0
	reservedForOutbox     = 1 // only in flows with local routes
)

// conversionSlots returns the number of slots that the flow reserves for conversions: one for all
// reductions, which run in order, and one for each send of an input that can be in flight. A flow
// with local routes has another one for all conversions on their way to the outbox.
func (l *loop) conversionSlots() int {
	if l.job.Wire == nil {
		return 0
	}
	n := 1 + l.depth*l.flow.InputRoutes
	if l.program.Mixed() {
		n++
	}
	return n
}

// reserveConversionSlots takes the slots for conversions from the executor.
func (l *loop) reserveConversionSlots() {
	for range l.conversionSlots() {
		slot, _ := l.executor.slots.Take() // allocSlots has provided for them
		l.reserved = append(l.reserved, slot)
	}
}

// bufferBytes converts a size in the wire datatype to a size in the job's buffers.
func (l *loop) bufferBytes(wireBytes int) int {
	if l.job.Wire == nil {
		return wireBytes
	}
	return wireBytes / l.partition.Elem * l.job.Layout.Elem
}

// messageBytes returns the size of op's message for a sub-chunk with the given length in the wire
// datatype. Final values have been converted back, so they travel in the datatype of the buffers.
func (l *loop) messageBytes(op *program.Op, length int) int {
	if op.Final {
		return l.bufferBytes(length)
	}
	return length
}

// convertForSend starts to convert s, which is part of the input, and points req at the converted copy.
// It returns false if c has used up its share of the reserved slots.
func (l *loop) convertForSend(c *channel, s subChunk, req *transport.Request) (ok bool) {
	// s has a slot already if an earlier attempt converted it, but found no bounce buffer.
	if s.slot() == noSlot {
		if c.inFlight >= l.depth {
			return false
		}
		top := len(l.reserved) - 1
		s.setSlot(l.reserved[top])
		l.reserved = l.reserved[:top]

		input := req.Region.Memory().Slice(req.Off, l.bufferBytes(req.Len))
		converted := l.executor.slots.Memory(s.slot(), req.Len)
		l.fail(l.convertInput(l.executor.out, converted, input))
	}

	req.Region, req.Off = l.executor.slots.At(s.slot())
	return true
}

// reduceConverted is the end of reduceSubChunk for a job with a wire datatype. It reduces l.operands
// into dst. The queue works in order, so only the last step needs an ID.
func (l *loop) reduceConverted(s subChunk, dst mem.Memory, ranks, length int) error {
	wire := l.job.Wire
	q := l.executor.work
	scratch := l.executor.slots.Memory(l.reserved[reservedForReductions], length)

	// Operands in slots have the wire datatype already.
	for i, from := range s.op.From {
		if from.In != program.Source {
			continue
		}
		if err := l.convertInput(q, scratch, l.operands[i]); err != nil {
			return err
		}
		l.operands[i] = scratch
	}

	convertsBack := s.op.Finish && l.job.Widens()
	if !convertsBack {
		return q.Reduce(s.id(subChunkDone), wire.Job.Reducer, dst, ranks, l.operands...)
	}

	if err := q.Reduce(staging.NoID, wire.Job.Reducer, scratch, ranks, l.operands...); err != nil {
		return err
	}
	dst = dst.Slice(0, l.bufferBytes(length)) // dst may be a slot, which is sized for the wire datatype
	return q.Convert(s.id(subChunkDone), dst, wire.From, scratch, wire.To, 1)
}

// convertInput enqueues on q the prescaling and conversion of input to the wire datatype.
func (l *loop) convertInput(q *staging.Queue, dst, input mem.Memory) error {
	wire := l.job.Wire
	return q.Convert(staging.NoID, dst, wire.To, input, wire.From, wire.Prescale)
}
