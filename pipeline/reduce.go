package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/reduce"
)

// reduceSubChunk is stage 5 of 5: register, copy, send, receive, REDUCE. See doc.go for an overview.
//
// It applies the job's operator to the operands of s. startIfReady calls it when the last of them has
// arrived. In a ring AllReduce, they are the partial sum from the previous rank and this rank's input:
//
//	previous rank -> scratch -+
//	                          +--> reduce --> result ---> next rank
//	                 source --+
//
// The program fixes the order of the operands, so the result does not depend on which came first.
//
// On the CPU, a kernel of package reduce runs at once. On a GPU, it is enqueued on a stream. Either way
// pollQueues finds the reduction complete later. markDone then frees the scratch buffer for the next receive, and
// sendSubChunk forwards the output.
func (l *loop) reduceSubChunk(s subChunk) error {
	if err := l.executor.work.Flush(reduce.ThisDevice); err != nil { // a NIC may have written an operand
		return err
	}
	length := l.lengthOf(s)
	dst := l.elementsAt(s, s.op.To, length)

	// Only the reduction that finishes a chunk is told the number of ranks. It then applies the
	// operator's final step, such as the division of an average.
	ranks := 0
	if s.op.Finish {
		ranks = l.job.NumInputs
	}

	if l.fused {
		return l.reduceFused(s, dst, ranks, length)
	}

	l.operands = l.operands[:0]
	for _, from := range s.op.From {
		if message, ok := l.takeBorrowed(s, from); ok {
			l.operands = append(l.operands, message.Memory)
		} else {
			l.operands = append(l.operands, l.elementsAt(s, from, length))
		}
	}
	if l.job.Wire != nil {
		return l.reduceConverted(s, dst, ranks, length)
	}
	return l.executor.work.Reduce(s.id(subChunkDone), l.job.Reducer, dst, ranks, l.operands...)
}

// takeBorrowed returns the operand loc of the reduction s if receiveLocal has left it in a local peer's
// memory.
func (l *loop) takeBorrowed(s subChunk, loc program.Location) (message reduce.Operand, ok bool) {
	// Only a mixed flow, which exchanges some messages through shared memory, sets up l.borrowed.
	if loc.In != program.Scratch || !l.program.Mixed() {
		return reduce.Operand{}, false
	}

	scratchBuf := s.scratchBufOf(loc.N)
	message = l.borrowed[scratchBuf]
	l.borrowed[scratchBuf] = reduce.Operand{} // the next reader of the scratch buffer must see its real contents
	return message, message.Memory.Len() > 0
}
