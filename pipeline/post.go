package pipeline

import (
	"errors"

	"github.com/ringo-ccl/ringo/internal/engine/trace"

	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/transport"
)

// upcoming is the unit at c's cursor: its window, operation and place in the chunk. It passes over units that the chunk is too short for.
// The window is nil when depth units are in flight or the cursor's window has not begun.
func (l *loop) upcoming(c *channel) (w *window, i int32, off, n int) {
	for c.flying < l.depth*len(c.conns) && c.window < l.begun {
		i = c.route[c.at]
		if off, n = l.units.unit(l.program.Chunks[l.flow.Ops[i].Chunk], c.window, c.unit); n > 0 {
			return l.windows[c.window%windowsInFlight], i, off, n
		}
		c.advance()
	}
	return nil, 0, 0, 0
}

// postReceives posts what may be received from c's peer, into a slot or in place.
func (l *loop) postReceives(c *channel) (posted int) {
	for {
		w, i, off, n := l.upcoming(c)
		if w == nil {
			return posted
		}
		o, u := &l.flow.Ops[i], c.unit
		slot := w.slotOf(i, u)
		if o.To.In != program.Slot {
			if !w.ready(o, u) {
				return posted
			}
		} else if free, ok := l.takeSlot(c); ok {
			*slot = free
		} else {
			return posted
		}
		req := transport.Request{Len: n, ID: unitTicket(unitDone, c.window, i, u)}
		req.Region, req.Off = l.locate(w, o, o.To, off, u)
		if !l.makeReachable(c, w, i, &req, false) || !l.accepted(c, *w.bounceOf(i, u), c.conn().PostRecv(req)) {
			if *slot >= 0 {
				l.site.slots.Put(*slot)
				*slot = -1
			}
			return posted
		}
		l.meter.Begin(trace.Receiving, req.ID, n)
		c.posted()
		c.advance()
		posted++
	}
}

// takeSlot takes one for what comes from c's peer. A source may not hold more than its share with what has not been added: those that are
// early would leave none for one that is late, and that all wait for.
func (l *loop) takeSlot(c *channel) (int16, bool) {
	s := &l.site.slots
	if n := len(l.recvs); n > 1 && c.flying >= max(l.depth, (s.Count()-l.inFlight*l.units.each*l.flow.Held-1)/n) {
		return 0, false
	}
	return s.Take()
}

// postSends posts what may be sent to c's peer: sub-chunks whose value is final at this step of the plan, from wherever it lies.
func (l *loop) postSends(c *channel) (posted int) {
	for {
		posted += l.postWaiting(c)
		w, i, off, n := l.upcoming(c)
		if w == nil {
			return posted
		}
		o, u := &l.flow.Ops[i], c.unit
		if !w.ready(o, u) {
			return posted
		}
		req := transport.Request{Len: n, Seq: l.job.Seq, Tag: unitTag(l.program.Chunks[o.Chunk], c.window, u), ID: unitTicket(unitDone, c.window, i, u)}
		req.Region, req.Off = l.locate(w, o, o.From[0], off, u)
		switch {
		case !l.makeReachable(c, w, i, &req, true):
			return posted
		case *w.bounceOf(i, u) >= 0 || len(c.waiting) > 0:
			c.waiting = append(c.waiting, outgoing{req, c.conn(), l.site.out.Last()})
		case !l.accepted(c, -1, c.conn().PostSend(req)):
			return posted
		default:
			l.meter.Begin(trace.Sending, req.ID, n)
		}
		c.posted()
		c.advance()
		posted++
	}
}

// postWaiting posts the sends to c's peer that have waited for their bytes, in order.
func (l *loop) postWaiting(c *channel) (posted int) {
	for len(c.waiting) > 0 && l.site.out.Done() >= c.waiting[0].mark {
		m := &c.waiting[0]
		if err := m.conn.PostSend(m.Request); err != nil {
			l.unlessFull(err)
			break
		}
		l.meter.Begin(trace.Sending, m.ID, m.Len)
		c.waiting = append(c.waiting[:0], c.waiting[1:]...)
		posted++
	}
	return posted
}

// accepted says that a post has not failed, with err. If it has, the slot is free again that the unit was to pass through, or -1, and the
// next turn tries again if the queue was full.
func (l *loop) accepted(c *channel, bounce int16, err error) bool {
	if err == nil {
		return true
	}
	if bounce >= 0 {
		c.bounces.Put(bounce)
	}
	l.unlessFull(err)
	return false
}

// unlessFull ends the run with the error of a post, unless the queue was full.
func (l *loop) unlessFull(err error) {
	if !errors.Is(err, transport.ErrQueueFull) {
		l.fail(err)
	}
}
