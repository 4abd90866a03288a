package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/plan/program"
)

// startIfReady starts reduction or copy i on sub-chunk u if its dependencies are complete. It is
// called as each dependency completes, so only the last call starts the work.
func (l *loop) startIfReady(w *window, i int32, u int) {
	o := &l.flow.Ops[i]
	if w.isDone(i, u) || !w.ready(o, u) || l.err != nil {
		return
	}
	if o.To == (program.Location{In: program.Slot, N: i}) {
		slot, ok := l.executor.slots.Take()
		if !ok {
			l.starved = append(l.starved, subChunkID(subChunkDone, w.number, i, u))
			return
		}
		*w.slotOf(i, u) = slot
	}
	l.fail(l.submit(w, i, u))
}

// retryStarved retries work that was waiting for a free slot.
func (l *loop) retryStarved() (retried int) {
	for n := len(l.starved); n > 0 && l.executor.slots.Available() > 0; n-- {
		id := requestID(l.starved[0])
		l.starved = append(l.starved[:0], l.starved[1:]...)
		l.startIfReady(l.windows[id.window()], id.index(), id.subChunk())
		retried++
	}
	return retried
}

// submit enqueues reduction or copy i of sub-chunk u on the executor.
func (l *loop) submit(w *window, i int32, u int) error {
	o, id := &l.flow.Ops[i], subChunkID(subChunkDone, w.number, i, u)
	off, n := l.partition.subChunk(l.program.Chunks[o.Chunk], w.number, u)
	dst, q := l.memoryAt(w, o, o.To, off, n, u), l.executor.queueFor(o)
	if l.isAsyncCopy(o) {
		w.asyncCopies++
	}
	if o.Kind == program.Reduce {
		l.operands = l.operands[:0]
		for _, loc := range o.From {
			l.operands = append(l.operands, l.operand(w, o, loc, off, n, u))
		}
		ranks := 0
		if o.Finish {
			ranks = l.job.NumInputs()
		}
		if l.job.Wire != nil {
			return l.reduceConverted(id, o, dst, ranks, n)
		}
		return q.Reduce(id, l.job.Reducer, dst, ranks, l.operands...)
	}
	if src := l.memoryAt(w, o, o.From[0], off, n, u); src.Address() != dst.Address() {
		return q.Copy(id, dst, src)
	}
	l.markDone(w, i, u)
	return nil
}

// isAsyncCopy reports whether o is a copy to a device result that may outlast the run.
func (l *loop) isAsyncCopy(o *program.Op) bool {
	return l.asyncResult && o.Kind == program.Copy && o.To.In == program.Result
}

// markDone completes sub-chunk u of operation i, releases its resources and starts its dependents.
func (l *loop) markDone(w *window, i int32, u int) {
	o := &l.flow.Ops[i]
	w.done[i] |= 1 << u
	w.pending--
	if l.isAsyncCopy(o) {
		w.asyncCopies--
	}
	for _, from := range o.Consumes {
		l.recvs[l.flow.Ops[from].Route].inFlight--
	}
	for _, slot := range o.Frees {
		l.executor.slots.Put(*w.slotOf(slot, u))
	}
	for _, next := range o.Next {
		l.startIfReady(w, next, u)
	}
}
