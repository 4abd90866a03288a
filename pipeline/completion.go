package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/transport"
)

// Completions connect the stages. Those of the transport (complete) and those of the executor's queues
// (pollQueues) both lead to markDone, which starts the reductions and copies that have become ready.
// Sends and receives are not started here. They must be posted in order, so each channel checks on
// every call of progress whether its next one is ready.

// complete handles a successful completion of the transport.
func (l *loop) complete(done *transport.Completion) error {
	id := requestID(done.ID)
	switch id.kind() {
	case fingerprintSent, fingerprintReceived:
		return l.completeFingerprint(done)
	case ackSent, ackReceived:
		return l.completeAck(done)
	}

	s := l.subChunkOf(id)
	if s.op.Kind == program.Send {
		l.completeSend(s, done)
		return nil
	}
	return l.completeReceive(s, done)
}

// pollQueues handles completed reductions and copies, and returns their number. Handling one may start
// others, which on the CPU complete at once, so it polls until it finds nothing to handle.
func (l *loop) pollQueues() (events int) {
	for l.err == nil {
		handled := false
		for _, q := range l.executor.queues {
			var err error
			l.ids, err = q.Poll(l.ids[:0])
			l.setError(err)

			// Work without an ID is an event too, because a deferred send may be waiting for it.
			events += len(l.ids)
			for _, id := range l.ids {
				if id != staging.NoID {
					l.completeWork(requestID(id))
					handled = true
				}
			}
		}
		if !handled {
			break
		}
	}
	return events
}

// completeWork handles a completion of one of the executor's queues.
func (l *loop) completeWork(id requestID) {
	s := l.subChunkOf(id)
	if id.kind() == subChunkCopied {
		s.releaseBounce()
		l.markReceived(s)
		return
	}
	l.markDone(s)
}

// markDone completes s, releases the resources that it was the last to use, and starts its dependents.
func (l *loop) markDone(s subChunk) {
	w := s.window
	w.done[s.opIndex] |= 1 << s.position
	w.pending--
	if l.isAsyncCopy(s.op) {
		w.asyncCopies--
	}

	for _, receive := range s.op.Consumes { // see markReceived
		route := l.flow.Ops[receive].Route
		l.recvs[route].inFlight--
	}
	for _, owner := range s.op.Frees {
		l.executor.scratchBufs.Put(s.scratchBufOf(owner))
	}

	for _, next := range s.op.Next {
		l.startIfReady(l.subChunkAt(w, next, s.position))
	}
}

// startIfReady starts s, which is neither a send nor a receive, if its dependencies are complete. It is called
// as each dependency completes, so only the last call starts the work.
func (l *loop) startIfReady(s subChunk) {
	// An empty sub-chunk is done from the start of its window.
	if s.isDone() || !s.isReady() || l.err != nil {
		return
	}

	needsOwnScratchBuf := s.op.To == program.Location{In: program.Scratch, N: s.opIndex}
	if needsOwnScratchBuf {
		scratchBuf, ok := l.executor.scratchBufs.Take()
		if !ok {
			l.starved = append(l.starved, requestID(s.id(subChunkDone)))
			return
		}
		s.setScratchBuf(scratchBuf)
	}

	switch s.op.Kind {
	case program.Reduce:
		l.setError(l.reduceSubChunk(s))
	case program.Decode:
		l.setError(l.decodeSubChunk(s))
	default:
		l.setError(l.startCopy(s))
	}
}

// retryStarved restarts the work that was waiting for a scratch buffer, for as long as scratch buffers
// are free. It returns the number of retries.
func (l *loop) retryStarved() (retried int) {
	for range len(l.starved) {
		if l.executor.scratchBufs.Available() == 0 {
			break
		}
		oldest := l.starved[0]
		l.starved = append(l.starved[:0], l.starved[1:]...)
		l.startIfReady(l.subChunkOf(oldest))
		retried++
	}
	return retried
}
