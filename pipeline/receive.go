package pipeline

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// receiveSubChunk is stage 4 of 5: register, copy, send, RECEIVE, reduce. See doc.go for an overview.
//
// It tells the transport where to put s, a message of size bytes from c's peer, and does not wait for
// it. A partial result goes into a scratch buffer, which holds one sub-chunk, because it must
// still be combined with the local input. A final value normally goes straight into the result.
//
// postReceives keeps up to Config.Depth receives posted per connection, so that the next sub-chunk
// arrives while the previous one is being reduced. When one has arrived, completeReceive verifies it
// and starts the next stage, reduceSubChunk.
//
// It returns false if s has to wait for its destination, for a bounce buffer or for room in the
// transport's queue, or if the run has failed. s then holds no scratch memory.
func (l *loop) receiveSubChunk(c *channel, s subChunk, size int) (ok bool) {
	if ok := l.claimDestination(c, s); !ok {
		return false
	}

	req := l.place.Request(l.job, s.id(subChunkDone))
	req.Ahead = req.Ahead || l.pacesSends
	req.Len = size
	req.Region, req.Off = l.locate(s, s.op.To)
	if ok := l.registerSubChunk(c, s, &req); !ok {
		l.releaseDestination(s)
		return false
	}

	if err := c.conn().PostRecv(req); err != nil {
		s.releaseBounce()
		l.releaseDestination(s)
		l.failUnlessQueueFull(err)
		return false
	}
	l.place.Tracer.BeginPeer(observe.Receiving, req.ID, c.peer, size)
	return true
}

// postReceives posts c's receives in order, until one has to wait. It returns their number.
func (l *loop) postReceives(c *channel) (posted int) {
	if c.local != nil {
		return l.postLocalReceives(c)
	}

	for {
		s, size, ok := l.nextSubChunk(c)
		if !ok {
			return posted
		}
		if ok := l.receiveSubChunk(c, s, size); !ok {
			return posted
		}

		c.markPosted()
		c.advance()
		posted++
	}
}

// claimDestination reports whether s may be received now, and takes a scratch buffer if s needs one. A
// new scratch buffer can be written at once. The result can be written only when the earlier operations
// on that sub-chunk are done with it.
func (l *loop) claimDestination(c *channel, s subChunk) (ok bool) {
	if s.op.To.In != program.Scratch {
		return s.isReady()
	}
	if l.hasUsedItsShare(c) {
		return false
	}

	scratchBuf, ok := l.executor.scratchBufs.Take()
	if ok {
		s.setScratchBuf(scratchBuf)
	}
	return ok
}

// releaseDestination undoes claimDestination.
func (l *loop) releaseDestination(s subChunk) {
	if scratchBuf := s.scratchBuf(); scratchBuf != noBuffer {
		l.executor.scratchBufs.Put(scratchBuf)
		s.setScratchBuf(noBuffer)
	}
}

// hasUsedItsShare reports whether c must leave the remaining scratch buffers to the other peers. Suppose that a
// reduction needs a sub-chunk from each of peers A and B, and B is late. Without a limit, later sub-chunks from
// A could fill all scratch buffers. B's sub-chunk could then never be received, and the flow would deadlock.
func (l *loop) hasUsedItsShare(c *channel) bool {
	sources := l.flow.ScratchRoutes
	if sources <= 1 {
		return false
	}

	// Each source gets an equal share of the scratch buffers that are not needed for anything but receives. With a
	// depth of 0, scratchBufsNeeded counts only those other uses.
	otherUses := scratchBufsNeeded(0, sources, l.heldScratchBufs(l.maxWindows)) + l.conversionBufs()
	share := (l.executor.scratchBufs.Count() - otherUses) / sources
	return c.inFlight >= max(l.depth, share)
}

// completeReceive handles the arrival of the message of s.
func (l *loop) completeReceive(s subChunk, done *transport.Completion) error {
	if c := l.recvs[s.op.Route]; c.pacer != nil && !l.completePart(c, s, done) {
		return nil
	}
	l.place.Tracer.End(observe.Receiving, done.ID)
	if err := l.checkMessage(s, done); err != nil {
		return err
	}

	// After a copy or a flush, it is completeWork that calls markReceived.
	switch {
	case s.bounce() != noBuffer:
		l.setError(l.copyFromBounce(s, done.N))
	case l.needsFlush(s):
		l.setError(l.executor.in.Flush(reduce.AllDevices))
		l.executor.in.Fence(s.id(subChunkCopied))
	default:
		l.markReceived(s)
	}
	return nil
}

// noteReceives tells the queues if any of the completions is that of a receive into device memory.
//
// A receive can complete before the GPU sees the data that the NIC has written. Whoever reads the data first
// must therefore flush it. That reader is a reduction, a copy, a peer (see needsFlush) or, after the run, the
// caller. The loop notes all completions of a poll before it handles any of them, so that one flush covers them
// all.
func (l *loop) noteReceives(completions []transport.Completion) {
	for i := range completions {
		if completions[i].Err != nil { // the run ends
			return
		}
		id := requestID(completions[i].ID)
		if id.kind() == subChunkDone && l.flow.Ops[id.index()].Kind == program.Receive {
			l.executor.work.Received()
			l.executor.in.Received()
			return
		}
	}
}

// needsFlush reports whether s, which a NIC has written to GPU memory, may be read next by another NIC
// or by a local peer's GPU.
func (l *loop) needsFlush(s subChunk) bool {
	if !l.executor.receivesOnDevice(l.job) || l.flow.FeedsReduce(s.opIndex) {
		return false
	}
	return l.severalNICs || l.program.Mixed()
}

// mayUseSeveralNICs reports whether data that arrives on one of the channels may leave through another NIC.
// Even with one connection, that happens if the peers are on different rails.
func mayUseSeveralNICs(channels []*channel) bool {
	var previous string
	for _, c := range channels {
		if len(c.active) > 1 {
			return true
		}
		conn, ok := c.active[0].(extension.NICConn)
		if !ok {
			continue
		}

		nic := conn.NIC()
		undecided := nic == ""
		if undecided || (previous != "" && nic != previous) {
			return true
		}
		previous = nic
	}
	return false
}

// markReceived completes the receive s, whose data has reached its destination. If s is an operand of a
// reduction, it still counts as in flight until the reduction is done. The depth thus also limits the number of
// scratch buffers that wait to be reduced.
func (l *loop) markReceived(s subChunk) {
	if !l.flow.FeedsReduce(s.opIndex) {
		l.recvs[s.op.Route].inFlight--
	}
	l.markDone(s)
}

// checkMessage verifies the sequence number, tag and length of the message that has arrived for s.
func (l *loop) checkMessage(s subChunk, done *transport.Completion) error {
	size := l.messageBytes(s.op, l.lengthOf(s))
	tag := l.tagOf(s)
	if done.Seq == l.job.Seq && done.Tag == tag && done.N == size {
		return nil
	}

	want := fmt.Sprintf("operation %d, tag %#x, %d bytes (chunk %d, window %d, sub-chunk %d)",
		l.job.Seq, tag, size, l.chunkOf(s.op), s.window.number, s.position)
	return unexpectedMessage(l.tr, done, want)
}

// unexpectedMessage returns the protocol error for a lost, duplicated or reordered message.
func unexpectedMessage(tr transport.Transport, got *transport.Completion, want string) error {
	err := fmt.Errorf("%w: received operation %d, tag %#x, %d bytes; want %s", transport.ErrProtocol, got.Seq, got.Tag, got.N, want)
	return &transport.OpError{Transport: tr.Caps().Name, Op: "recv", Peer: got.Peer.Rank, Err: err}
}
