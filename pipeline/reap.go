package pipeline

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/trace"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/transport"
)

// reap takes one completion to its next stage.
func (l *loop) reap(c *transport.Completion) error {
	if c.Err != nil {
		return c.Err
	}
	t := ticket(c.ID)
	if t.kind() != unitDone {
		return l.reapStamp(t, c)
	}
	w, i, u := l.windows[t.window()], t.index(), t.unit()
	o, bounce := &l.flow.Ops[i], w.bounceOf(i, u)
	if o.Kind == program.Send {
		l.meter.End(trace.Sending, c.ID)
		to := l.links.out[c.Peer.Rank]
		to.flying--
		if *bounce >= 0 {
			to.bounces.Put(*bounce)
		}
		l.done(w, i, u)
		return nil
	}
	l.meter.End(trace.Receiving, c.ID)
	if err := l.expected(c, o, w.number, u); err != nil {
		return err
	}
	switch {
	case *bounce >= 0:
		l.takeIn(w, i, u)
	case l.site.near != nil && !l.flow.Added(i) && len(l.links.in[c.Peer.Rank].conns) > 1:
		// Another card may send this on, which sees it behind a mark.
		l.fail(l.site.in.Flush(unitTicket(unitMoved, w.number, i, u)))
	default:
		l.arrived(w, i, u)
	}
	return nil
}

// arrived goes on with a unit that is where it belongs. One that is to be added keeps its place in flight until it is.
func (l *loop) arrived(w *window, i int32, u int) {
	if !l.flow.Added(i) {
		l.links.in[int(l.flow.Ops[i].Peer)].flying--
	}
	l.done(w, i, u)
}

// takeIn copies what arrived in a slot of its channel to where it belongs.
func (l *loop) takeIn(w *window, i int32, u int) {
	o := &l.flow.Ops[i]
	off, n := l.units.unit(l.program.Chunks[o.Chunk], w.number, u)
	from := l.links.in[int(o.Peer)].bounces.Memory(*w.bounceOf(i, u), n)
	l.fail(l.site.in.Copy(unitTicket(unitMoved, w.number, i, u), l.memoryAt(w, o, o.To, off, n, u), from))
}

// reapWork takes all work that is done to its next stage, also what that leads to, and returns how much it was.
func (l *loop) reapWork() (n int) {
	for again := true; again && l.failure == nil; {
		again = false
		for _, q := range l.site.queues {
			l.tickets = l.look(q, l.tickets[:0])
			n += len(l.tickets) // also of copies for which messages wait
			for _, id := range l.tickets {
				if id == staging.None {
					continue
				}
				again = true
				t := ticket(id)
				w, i, u := l.windows[t.window()], t.index(), t.unit()
				if t.kind() == unitDone {
					l.done(w, i, u)
					continue
				}
				if bounce := *w.bounceOf(i, u); bounce >= 0 {
					l.links.in[int(l.flow.Ops[i].Peer)].bounces.Put(bounce)
				}
				l.arrived(w, i, u)
			}
		}
	}
	return n
}

// expected verifies that a message is the one this receive stands for.
func (l *loop) expected(c *transport.Completion, o *program.Op, window, u int) error {
	chunk := l.program.Chunks[o.Chunk]
	_, n := l.units.unit(chunk, window, u)
	if tag := unitTag(chunk, window, u); c.Seq != l.job.Seq || c.Tag != tag || c.N != n {
		return unexpected(l.tr, c, fmt.Sprintf("operation %d, tag %#x, %d bytes (chunk %d, window %d, sub-chunk %d)", l.job.Seq, tag, n, chunk, window, u))
	}
	return nil
}
