package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/mem"
)

// reduceSubChunk is stage 5 of 5: register, copy, send, receive, REDUCE. See doc.go for an overview.
//
// It applies the job's operator to the operands of s. startIfReady calls it when the last of them has
// arrived. In a ring AllReduce, they are the partial sum from the previous rank and this rank's input:
//
//	previous rank ---> slot --+
//	                          +--> reduce --> result ---> next rank
//	                 source --+
//
// The program fixes the order of the operands, so the result does not depend on which came first.
//
// On the CPU, a kernel of package reduce runs at once. On a GPU, it is enqueued on a stream. Either way
// pollQueues finds the reduction complete later. markDone then frees the slot for the next receive, and
// sendSubChunk forwards the output.
func (l *loop) reduceSubChunk(s subChunk) error {
	length := l.lengthOf(s)
	dst := l.elementsAt(s, s.op.To, length)

	l.operands = l.operands[:0]
	for _, from := range s.op.From {
		l.operands = append(l.operands, l.takeOperand(s, from, length))
	}

	// Only the reduction that finishes a chunk is told the number of ranks. It then applies the
	// operator's final step, such as the division of an average.
	ranks := 0
	if s.op.Finish {
		ranks = l.job.NumInputs()
	}

	if l.job.Wire != nil {
		return l.reduceConverted(s, dst, ranks, length)
	}
	return l.executor.work.Reduce(s.id(subChunkDone), l.job.Reducer, dst, ranks, l.operands...)
}

// takeOperand returns the memory that the reduction s reads for loc. That is loc itself, unless
// receiveLocal has left the message for that slot in a local peer's memory.
func (l *loop) takeOperand(s subChunk, loc program.Location, length int) mem.Memory {
	// Only a mixed flow, which exchanges some messages through shared memory, sets up l.borrowed.
	if loc.In == program.Slot && l.program.Mixed() {
		slot := s.slotOf(loc.N)
		if message := l.borrowed[slot]; message.Len() > 0 {
			l.borrowed[slot] = mem.Memory{} // the next reader of the slot must see its real contents
			return message
		}
	}
	return l.elementsAt(s, loc, length)
}
