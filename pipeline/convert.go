package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// A flow with a wire datatype converts each sub-chunk of the input just before it is sent or reduced,
// and converts it back in the reduction that finishes it. Conversions have their own slots, so
// receives cannot starve them.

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
		slot, _ := l.executor.slots.Take()
		l.reserved = append(l.reserved, slot)
	}
}

// bufferBytes converts a size in the wire datatype to a size in the job's buffers.
func (l *loop) bufferBytes(bytes int) int {
	if l.job.Wire == nil {
		return bytes
	}
	return bytes / l.partition.Elem * l.job.Layout.Elem
}

// messageBytes returns the size of o's message for a sub-chunk of n bytes in the wire datatype.
func (l *loop) messageBytes(o *program.Op, n int) int {
	if o.Final {
		return l.bufferBytes(n)
	}
	return n
}

// convertForSend points req, a send of the input by operation i, at a converted copy. It returns
// false if c has used up its share of the slots.
func (l *loop) convertForSend(c *channel, w *window, i int32, req *transport.Request) bool {
	slot, wire := w.slotOf(i, c.subChunk), l.job.Wire
	if *slot < 0 {
		if c.inFlight >= l.depth {
			return false
		}
		last := len(l.reserved) - 1
		*slot, l.reserved = l.reserved[last], l.reserved[:last]
		src := req.Region.Memory().Slice(req.Off, l.bufferBytes(req.Len))
		l.fail(l.executor.out.Convert(staging.NoID, l.executor.slots.Memory(*slot, req.Len), wire.To, src, wire.From, wire.Prescale))
	}
	req.Region, req.Off = l.executor.slots.At(*slot)
	return true
}

// reduceConverted enqueues the reduction o of l.operands, which have n bytes in the wire datatype.
func (l *loop) reduceConverted(id uint64, o *program.Op, dst mem.Memory, ranks, n int) error {
	wire, q, scratch := l.job.Wire, l.executor.work, l.executor.slots.Memory(l.reserved[0], n)
	for k, from := range o.From {
		if from.In == program.Source {
			if err := q.Convert(staging.NoID, scratch, wire.To, l.operands[k], wire.From, wire.Prescale); err != nil {
				return err
			}
			l.operands[k] = scratch
		}
	}
	if !o.Finish || !l.job.Widens() {
		return q.Reduce(id, wire.Job.Reducer, dst, ranks, l.operands...)
	}
	if err := q.Reduce(staging.NoID, wire.Job.Reducer, scratch, ranks, l.operands...); err != nil {
		return err
	}
	return q.Convert(id, dst.Slice(0, l.bufferBytes(n)), wire.From, scratch, wire.To, 1)
}
