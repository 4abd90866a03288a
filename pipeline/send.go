package pipeline

import (
	"errors"

	"github.com/ringo-ccl/ringo/internal/engine/trace"

	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/transport"
)

// nextSubChunk returns the window, operation index, offset and message size of the sub-chunk at
// c's cursor, skipping empty sub-chunks. The window is nil if c is at its depth limit or the next
// window has not started.
func (l *loop) nextSubChunk(c *channel) (w *window, i int32, off, n int) {
	for c.inFlight < l.depth*max(len(c.conns), 1) && c.window < l.started {
		i = c.route[c.routeIndex]
		if off, n = l.partition.subChunk(l.program.Chunks[l.flow.Ops[i].Chunk], c.window, c.subChunk); n > 0 {
			return l.windows[c.window%windowsInFlight], i, off, l.messageBytes(&l.flow.Ops[i], n)
		}
		c.advance()
	}
	return nil, 0, 0, 0
}

// postReceives posts all ready receives from c's peer, into slots or directly into the result.
func (l *loop) postReceives(c *channel) (posted int) {
	if c.local != nil {
		return l.postLocalReceives(c)
	}
	for {
		w, i, off, n := l.nextSubChunk(c)
		if w == nil {
			return posted
		}
		o, u := &l.flow.Ops[i], c.subChunk
		slot := w.slotOf(i, u)
		if !l.claimDestination(c, w, i) {
			return posted
		}
		req := transport.Request{Len: n, ID: subChunkID(subChunkDone, c.window, i, u)}
		req.Region, req.Off = l.locate(w, o, o.To, off, u)
		if !l.ensureRegistered(c, w, i, &req, false) || !l.checkPost(c, *w.bounceOf(i, u), c.conn().PostRecv(req)) {
			if *slot >= 0 {
				l.executor.slots.Put(*slot)
				*slot = -1
			}
			return posted
		}
		l.tracer.BeginPeer(trace.Receiving, req.ID, c.peer, n)
		c.markPosted()
		c.advance()
		posted++
	}
}

// claimDestination reports whether receive i may write the sub-chunk at c's cursor, taking a slot if
// it needs one.
func (l *loop) claimDestination(c *channel, w *window, i int32) bool {
	if o := &l.flow.Ops[i]; o.To.In != program.Slot {
		return w.ready(o, c.subChunk)
	}
	slot, ok := l.takeSlot(c)
	if ok {
		*w.slotOf(i, c.subChunk) = slot
	}
	return ok
}

// takeSlot takes a slot for a receive from c's peer. Each source is limited to its share of the
// slots. Otherwise fast peers could take them all and deadlock a reduction that needs a straggler's
// data.
func (l *loop) takeSlot(c *channel) (int16, bool) {
	s := &l.executor.slots
	spare := s.Count() - l.conversionSlots() - l.maxWindows*l.partition.perWindow*l.held - 1
	if n := l.flow.SlotRoutes; n > 1 && c.inFlight >= max(l.depth, spare/n) {
		return 0, false
	}
	return s.Take()
}

// postSends posts the sends to c's peer whose dependencies are complete.
func (l *loop) postSends(c *channel) (posted int) {
	if c.local != nil {
		return l.postLocalSends(c)
	}
	for {
		posted += l.postDeferred(c)
		w, i, off, n := l.nextSubChunk(c)
		if w == nil {
			return posted
		}
		o, u := &l.flow.Ops[i], c.subChunk
		if !w.ready(o, u) {
			return posted
		}
		req := transport.Request{
			Len: n, Seq: l.job.Seq, Tag: subChunkTag(l.program.Chunks[o.Chunk], c.window, u),
			ID: subChunkID(subChunkDone, c.window, i, u),
		}
		req.Region, req.Off = l.locate(w, o, o.From[0], off, u)
		converts := l.job.Wire != nil && o.From[0].In == program.Source
		switch {
		case converts && !l.convertForSend(c, w, i, &req), !l.ensureRegistered(c, w, i, &req, true):
			return posted
		case converts || *w.bounceOf(i, u) >= 0 || len(c.deferred) > 0:
			c.deferred = append(c.deferred, deferredSend{req, c.conn(), l.executor.out.PostedSeq()})
		case !l.checkPost(c, -1, c.conn().PostSend(req)):
			return posted
		default:
			l.tracer.BeginPeer(trace.Sending, req.ID, c.peer, n)
		}
		c.markPosted()
		c.advance()
		posted++
	}
}

// postDeferred posts, in order, the deferred sends whose copies have completed.
func (l *loop) postDeferred(c *channel) (posted int) {
	for len(c.deferred) > 0 && l.executor.out.DoneSeq() >= c.deferred[0].copySeq {
		m := &c.deferred[0]
		if err := m.conn.PostSend(m.Request); err != nil {
			l.failUnlessQueueFull(err)
			break
		}
		l.tracer.BeginPeer(trace.Sending, m.ID, c.peer, m.Len)
		c.deferred = append(c.deferred[:0], c.deferred[1:]...)
		posted++
	}
	return posted
}

// checkPost reports whether a post that returned err succeeded. If not, it releases bounceSlot (-1
// for none). A post that found the queue full is retried by the next call to progress.
func (l *loop) checkPost(c *channel, bounceSlot int16, err error) bool {
	if err == nil {
		return true
	}
	if bounceSlot >= 0 {
		c.bounces.Put(bounceSlot)
	}
	l.failUnlessQueueFull(err)
	return false
}

func (l *loop) failUnlessQueueFull(err error) {
	if !errors.Is(err, transport.ErrQueueFull) {
		l.fail(err)
	}
}
