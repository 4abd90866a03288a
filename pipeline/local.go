package pipeline

import (
	"context"
	"errors"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
)

// The messages of a hierarchical plan between ranks that share memory bypass the transport (see ADR
// 31). The receiver reads a message from the sender's buffer if that is mapped. Otherwise the sender
// first copies or converts it into its outbox. A send completes when the receiver has read it.

// A localChannel is the part of a channel that replaces its connections on a local route.
type localChannel struct {
	intranode.Link
	first   uint64         // number on the link of pending[0]
	pending []localMessage // oldest first
	outbox  mem.Memory     // of the sender; empty until it is needed
}

// A localMessage has been posted, but the receiver has not finished reading it.
type localMessage struct {
	id      requestID // the send, or at the receiver the operation that reads the message
	copySeq uint64    // of the copy into the outbox, or 0
}

// next returns the number of the next message to be posted.
func (c *localChannel) next() uint64 { return c.first + uint64(len(c.pending)) }

// retire removes the n oldest pending messages.
func (c *localChannel) retire(n int) {
	c.first, c.pending = c.first+uint64(n), slices.Delete(c.pending, 0, n)
}

// runMixed runs a prepared flow that has local routes.
func (l *loop) runMixed(ctx context.Context) (err error) {
	defer l.node.HandleFailure(&err)
	if err := l.node.Begin(ctx, l.job, intranode.Device{Device: l.executor.device, Queue: l.executor.local}); err != nil {
		return err
	}
	l.outbox = newOutboxLayout(&l.partition, len(l.node.Ranks))
	slots := l.executor.slots.Count()
	l.borrowed = slices.Grow(l.borrowed[:0], slots)[:slots]
	if err := l.runToCompletion(ctx); err != nil {
		return err
	}
	return l.node.EndFlow(ctx)
}

var errNoLocalGroup = errors.New("pipeline: the program requires shared memory, but the Runner has no local group")

// localChannelOf returns the channel of the local route rt, ready for a new flow.
func (l *loop) localChannelOf(rt *program.Route, sending bool) *channel {
	if l.localsInUse == len(l.locals) {
		l.locals = append(l.locals, &channel{local: &localChannel{}})
	}
	c, link := l.locals[l.localsInUse], l.node.Link(rt, sending)
	l.localsInUse++
	c.peer, *c.local = rt.Peer, localChannel{Link: link, first: link.Count(), pending: c.local.pending[:0]}
	return c
}

// postLocalSends completes the sends that c's peer has read and posts those that are ready. It returns
// the number of events.
func (l *loop) postLocalSends(c *channel) (events int) {
	k := c.local
	events = int(k.PeerCount() - k.first)
	for _, m := range k.pending[:events] {
		l.markDone(l.windows[m.id.window()], m.id.index(), m.id.subChunk())
	}
	k.retire(events)
	for l.err == nil {
		w, i, off, n := l.nextSubChunk(c)
		if w == nil || !w.ready(&l.flow.Ops[i], c.subChunk) {
			break
		}
		o, m := &l.flow.Ops[i], localMessage{id: requestID(subChunkID(subChunkDone, c.window, i, c.subChunk))}
		if l.inPlace(l.program.Rank, o, off, n).Len() == 0 {
			if len(k.pending) >= l.outbox.cells {
				break
			}
			l.fail(l.copyToOutbox(c, w, o, off, n))
			m.copySeq = l.executor.local.PostedSeq()
		}
		k.pending = append(k.pending, m)
		c.advance()
		events++
	}
	return events
}

// postLocalReceives starts to read the messages that c's peer has published, and returns their number.
// A reduction takes its operand directly from the sender's memory if the executor can access that.
func (l *loop) postLocalReceives(c *channel) (posted int) {
	for k := c.local; l.err == nil && k.next() < k.PeerCount(); posted++ {
		w, i, off, n := l.nextSubChunk(c)
		if w == nil || !l.claimDestination(c, w, i) {
			break
		}
		o, u, reader := &l.flow.Ops[i], c.subChunk, i
		message, err := l.localMessage(c, o, off, n)
		if err != nil {
			l.fail(err)
			break
		}
		c.inFlight++
		if l.flow.FeedsReduce(i) && l.executor.canAccess(message) {
			l.borrowed[*w.slotOf(i, u)], reader = message, o.Next[0]
			l.received(w, i, u)
		} else {
			region, regionOff := l.locate(w, o, o.To, off, u)
			id := subChunkID(subChunkCopied, c.window, i, u)
			l.fail(l.executor.local.Copy(id, region.Memory().Slice(regionOff, n), message))
		}
		k.pending = append(k.pending, localMessage{id: requestID(subChunkID(subChunkDone, c.window, reader, u))})
		c.advance()
	}
	return posted
}

// publishLocal tells the local peers which messages are ready and which have been read. It must run
// before the next send is posted, because it also validates the data that has been read.
func (l *loop) publishLocal() {
	copied := l.executor.local.DoneSeq()
	for _, c := range l.sends {
		if c.local != nil {
			c.local.publishSent(copied)
		}
	}
	for _, c := range l.recvs {
		if c.local != nil {
			l.fail(c.local.publishRead(l.windows))
		}
	}
}

// publishSent publishes the messages that are ready, given the latest complete copy into the outbox.
func (c *localChannel) publishSent(copied uint64) {
	ready := c.Count()
	for ready < c.next() && c.pending[ready-c.first].copySeq <= copied {
		ready++
	}
	if ready > c.Count() {
		c.Publish(ready)
	}
}

// publishRead releases, in order, the messages that have been read.
func (c *localChannel) publishRead(ws *windows) error {
	if len(c.pending) == 0 {
		return nil
	}
	if err := c.CheckPeer(); err != nil {
		return err
	}
	read := 0
	for _, m := range c.pending {
		if !ws[m.id.window()].isDone(m.id.index(), m.id.subChunk()) {
			break
		}
		read++
	}
	if read > 0 {
		c.retire(read)
		c.Publish(c.first)
	}
	return nil
}

// inPlace returns the message of o, of n bytes at offset off of its chunk, in the buffers of sender.
// The result is empty if the message goes through the outbox.
func (l *loop) inPlace(sender int, o *program.Op, off, n int) mem.Memory {
	layout, chunk := &l.job.Layout, l.program.Chunks[o.Chunk]
	buffer, result := l.node.Buffers(sender)
	start, inSource := layout.Source(sender, chunk)
	if !inSource || o.Final && layout.Collective.Reduces() {
		buffer = result
		start, _ = layout.Result(sender, chunk)
	}
	if buffer.Len() == 0 || l.job.Wire != nil && !o.Final {
		return mem.Memory{}
	}
	return buffer.Slice(start+l.bufferBytes(off), n)
}

// localMessage returns the memory of the next message from c's peer.
func (l *loop) localMessage(c *channel, o *program.Op, off, n int) (m mem.Memory, err error) {
	if m = l.inPlace(c.peer, o, off, n); m.Len() > 0 {
		return m, nil
	}
	if c.local.outbox.Len() == 0 {
		if c.local.outbox, err = l.node.Outbox(c.peer, l.outbox.size()); err != nil {
			return m, err
		}
	}
	return l.outbox.cell(c.local, n), nil
}

// operand returns the memory that a reduction reads for loc.
func (l *loop) operand(w *window, o *program.Op, loc program.Location, off, n, u int) mem.Memory {
	if loc.In == program.Slot && l.program.Mixed() {
		borrowed := &l.borrowed[*w.slotOf(loc.N, u)]
		m := *borrowed
		*borrowed = mem.Memory{}
		if m.Len() > 0 {
			return m
		}
	}
	return l.memoryAt(w, o, loc, off, n, u)
}
