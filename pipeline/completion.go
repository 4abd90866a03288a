package pipeline

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/trace"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/transport"
)

// complete handles a transport completion.
func (l *loop) complete(c *transport.Completion) error {
	if c.Err != nil {
		return c.Err
	}
	id := requestID(c.ID)
	if id.kind() != subChunkDone {
		return l.completeFingerprint(id, c)
	}
	w, i, u := l.windows[id.window()], id.index(), id.subChunk()
	o, bounce := &l.flow.Ops[i], w.bounceOf(i, u)
	if o.Kind == program.Send {
		l.tracer.End(trace.Sending, c.ID)
		to := l.sends[o.Route]
		to.inFlight--
		if *bounce >= 0 {
			to.bounces.Put(*bounce)
		}
		if slot := *w.slotOf(i, u); slot >= 0 {
			l.reserved = append(l.reserved, slot)
		}
		l.markDone(w, i, u)
		return nil
	}
	l.tracer.End(trace.Receiving, c.ID)
	if err := l.checkMessage(c, o, w.number, u); err != nil {
		return err
	}
	switch {
	case *bounce >= 0:
		l.copyFromBounce(w, i, u)
	case l.executor.device != nil && !l.flow.FeedsReduce(i) && (len(l.recvs[o.Route].conns) > 1 || l.program.Mixed()):
		// Another NIC or device may read this sub-chunk. Flush so that it sees the data.
		l.fail(l.executor.in.Flush(subChunkID(subChunkCopied, w.number, i, u)))
	default:
		l.received(w, i, u)
	}
	return nil
}

// received marks a sub-chunk as delivered to its destination. One that feeds a reduction counts as
// in flight until it is reduced.
func (l *loop) received(w *window, i int32, u int) {
	if !l.flow.FeedsReduce(i) {
		l.recvs[l.flow.Ops[i].Route].inFlight--
	}
	l.markDone(w, i, u)
}

// copyFromBounce copies a received sub-chunk from its bounce buffer to its destination.
func (l *loop) copyFromBounce(w *window, i int32, u int) {
	o := &l.flow.Ops[i]
	off, n := l.partition.subChunk(l.program.Chunks[o.Chunk], w.number, u)
	from := l.recvs[o.Route].bounces.Memory(*w.bounceOf(i, u), l.messageBytes(o, n))
	to := l.memoryAt(w, o, o.To, off, n, u).Slice(0, from.Len())
	l.fail(l.executor.in.Copy(subChunkID(subChunkCopied, w.number, i, u), to, from))
}

// pollQueues handles completed reductions and copies until there are no more, and returns their
// number.
func (l *loop) pollQueues() (n int) {
	for again := true; again && l.err == nil; {
		again = false
		for _, q := range l.executor.queues {
			l.ids = l.pollQueue(q, l.ids[:0])
			n += len(l.ids) // includes the copies that deferred sends wait for
			for _, id := range l.ids {
				if id == staging.NoID {
					continue
				}
				again = true
				id := requestID(id)
				w, i, u := l.windows[id.window()], id.index(), id.subChunk()
				if id.kind() == subChunkDone {
					l.markDone(w, i, u)
					continue
				}
				if bounce := *w.bounceOf(i, u); bounce >= 0 {
					l.recvs[l.flow.Ops[i].Route].bounces.Put(bounce)
				}
				l.received(w, i, u)
			}
		}
	}
	return n
}

// checkMessage verifies the sequence number, tag and length of a received sub-chunk.
func (l *loop) checkMessage(c *transport.Completion, o *program.Op, window, u int) error {
	chunk := l.program.Chunks[o.Chunk]
	_, n := l.partition.subChunk(chunk, window, u)
	n = l.messageBytes(o, n)
	if tag := subChunkTag(chunk, window, u); c.Seq != l.job.Seq || c.Tag != tag || c.N != n {
		return unexpectedMessage(l.tr, c, fmt.Sprintf("operation %d, tag %#x, %d bytes (chunk %d, window %d, sub-chunk %d)",
			l.job.Seq, tag, n, chunk, window, u))
	}
	return nil
}
