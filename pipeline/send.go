package pipeline

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/transport"
)

// sendSubChunk is stage 3 of 5: register, copy, SEND, receive, reduce. See doc.go for an overview.
//
// It passes s to the transport as one message of size bytes to c's peer, and does not wait for it.
// postSends calls it as soon as the sub-chunk has been received or reduced, while the data is still in
// the cache and the rest of the chunk is still arriving. Up to Config.Depth sends are in flight per
// connection, which keeps the link busy while this rank reduces. completeSend handles their completion,
// and at the peer receiveSubChunk posts the matching receive.
//
// It returns false if s has to wait for scratch memory or for room in the transport's queue, or if the
// run has failed.
func (l *loop) sendSubChunk(c *channel, s subChunk, size int) (ok bool) {
	from := s.op.From[0]
	req := l.place.Request(l.job, s.id(subChunkDone))
	req.Ahead = req.Ahead || l.pacesSends
	req.Len = size
	req.Tag = l.tagOf(s)
	req.Region, req.Off = l.locate(s, from)

	// Each of these steps may point req at other memory.
	converts := l.job.Wire != nil && from.In == program.Source
	if converts {
		if ok := l.convertForSend(c, s, &req); !ok {
			return false
		}
	}
	if ok := l.registerSubChunk(c, s, &req); !ok {
		return false
	}

	// A send must not start before its data is in place. Nor may it overtake an earlier one, because
	// the peer matches messages by their order.
	awaitsCopy := converts || s.bounce() != noBuffer
	if awaitsCopy || len(c.deferred) > 0 {
		c.deferred = append(c.deferred, deferredSend{req: req, conn: c.conn(), copySeq: l.executor.out.PostedSeq()})
		return true
	}

	if err := c.conn().PostSend(req); err != nil {
		l.failUnlessQueueFull(err)
		return false
	}
	l.place.Tracer.BeginPeer(observe.Sending, req.ID, c.peer, size)
	return true
}

// postSends sends c's sub-chunks in order, until one has to wait. It returns the number of events.
func (l *loop) postSends(c *channel) (events int) {
	if c.local != nil {
		return l.postLocalSends(c)
	}

	for {
		events += l.postDeferred(c)

		s, size, ok := l.nextSubChunk(c)
		if !ok || !s.isReady() {
			return events
		}
		if ok := l.sendSubChunk(c, s, size); !ok {
			return events
		}

		c.markPosted()
		c.advance()
		events++
	}
}

// A deferredSend is waiting for a conversion or a copy into a bounce buffer, either its own or an
// earlier send's.
type deferredSend struct {
	req     transport.Request
	conn    transport.Conn
	copySeq uint64 // sequence number of the work on executor.out that must complete first
}

// postDeferred posts, in order, the deferred sends whose copies have completed.
func (l *loop) postDeferred(c *channel) (posted int) {
	for len(c.deferred) > 0 {
		oldest := &c.deferred[0]
		if l.executor.out.DoneSeq() < oldest.copySeq {
			break
		}
		if err := oldest.conn.PostSend(oldest.req); err != nil {
			l.failUnlessQueueFull(err)
			break
		}
		l.place.Tracer.BeginPeer(observe.Sending, oldest.req.ID, c.peer, oldest.req.Len)

		c.deferred = slices.Delete(c.deferred, 0, 1)
		posted++
	}
	return posted
}

// completeSend finishes s when the transport no longer needs its memory.
func (l *loop) completeSend(s subChunk, done *transport.Completion) {
	c := l.sends[s.op.Route]
	if c.pacer != nil && !c.pacer.advance(done.N) {
		return
	}
	l.place.Tracer.End(observe.Sending, done.ID)

	c.inFlight--
	s.releaseBounce()
	if scratchBuf := s.scratchBuf(); scratchBuf != noBuffer { // taken by convertForSend
		l.reserved = append(l.reserved, scratchBuf)
	}
	l.markDone(s)
}
