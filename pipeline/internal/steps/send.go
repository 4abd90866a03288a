package steps

import (
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
)

// send sends p either to all receivers of s or, if there is no room for one of them, to none. It reports
// whether it has sent p.
func (e *Engine) send(c *Call, s *program.Step, p piece) (done bool, err error) {
	if c.messages[s.Messages[0].ID].settled {
		return true, nil
	}
	data := c.memory(s.From[0].Location, p)

	// Make sure of the room first.
	var reader *intranode.Lane // any of the lanes that carry the data
	readers := 0
	for _, m := range s.Messages {
		l := c.messages[m.ID].lane
		switch {
		case l == nil:
			if ok, err := c.network.makeRoom(m, len(data)); !ok {
				c.blockedOn = m.Peer
				return false, err
			}
		case !c.hasTurn(&l.Sends, m): // c is not the oldest call, so nobody waits for its condition
			c.blockOn(l.RoomCondition())
			return false, nil
		case c.replyMemory(m) != nil: // the data goes there, and needs no room in the lane
		case l.HasRoom():
			reader = l
			readers++
		default:
			c.blockOn(l.RoomCondition())
			return false, nil
		}
	}

	if p.off == 0 && p.chunk.Len >= lane.MinMappedChunk && e.tryLend(c, s, p) {
		return true, nil
	}

	var factor intranode.Factor
	var note []byte
	if c.job.Wire != nil {
		note = factor.Set(c.factor())
	}

	isInline := reader != nil && reader.Fits(len(note)+len(data))
	if reader != nil && !isInline {
		c.place.Tracer.Begin(observe.Copying, 0, len(data))
		ok := reader.Stage(data, readers)
		c.place.Tracer.End(observe.Copying, 0)
		if !ok {
			c.blockOn(e.node.BlockCondition(len(data)))
			return false, nil
		}
	}

	for _, m := range s.Messages {
		l := c.messages[m.ID].lane
		switch reply := c.replyMemory(m); {
		case l == nil:
			c.network.send(m, data)
			continue
		case reply != nil:
			lane.Copy(reply[p.off:], data)
		case isInline:
			l.SendInline(c.envelope(p), note, data)
		default:
			l.SendStaged(c.envelope(p), note)
		}
		c.endTurn(&l.Sends)
	}
	return true, nil
}

// blockOn records that the next step of c cannot proceed until condition holds.
func (c *Call) blockOn(condition intranode.Condition) {
	c.blockedOn = -1
	c.condition = condition
}

// replyMemory returns the memory that the receiver of m has lent for it, or nil.
func (c *Call) replyMemory(m *program.Message) []byte {
	if m.Request == nil {
		return nil
	}
	return c.messages[m.Request.ID].Reply
}

// factor returns the factor of this rank's input. The rank that reduces a chunk scales the inputs as it reads
// them, so they travel like those of a plain reduction.
func (c *Call) factor() float64 {
	if c.job.Wire == nil {
		return 1
	}
	return c.job.Wire.Prescale
}

// tryLend lends the whole chunk of p to the receivers of s, if that is possible and worthwhile.
func (e *Engine) tryLend(c *Call, s *program.Step, p piece) (lent bool) {
	if !c.mayLend(s, p) {
		return false
	}

	j := c.job
	loan := lane.Loan{Address: e.node.Address(&j.Source, p.chunk.Source), Factor: c.factor()}
	data := c.source[p.chunk.Source:][:p.chunk.Len]
	isMapped := loan.Address.Segment != 0
	loan.Share.Offered = e.isIdle(c) && e.node.LaneOf(s.Messages[0]).CanShare(len(data), isMapped)
	if !isMapped {
		pays := loan.Share.Offered || e.prefersCMA(c, s, len(data))
		if !pays || !lane.CanExpose(data) {
			return false
		}
		loan.Address.Offset = uint64(mem.Bytes(c.source).Address()) + uint64(p.chunk.Source)
	}

	// If the peer will send back the finished chunk, lend it the place in the result as well. The peer can then
	// write the chunk there while it is still in its cache, and this rank need not receive and copy it. A failed
	// call must revoke that access. It is worth that, because it speeds up an AllReduce on buffers from Alloc.
	if reply := s.Messages[0].Reply; reply != nil {
		loan.Reply = e.node.Address(&j.Result, p.chunk.Result)
		c.messages[reply.ID].settled = loan.Reply.Segment != 0
	}

	for _, m := range s.Messages {
		c.messages[m.ID].lane.Lend(c.envelope(p), j, &loan, data)
		c.messages[m.ID].settled = true
	}
	c.hasLent = true
	return true
}

// isIdle reports whether c has nothing to do after its send but wait, so that it can copy a part of a loan. It must be
// blocking, and have only one receiver, nothing to receive and no chunk of its own to copy. A reduction has nothing to share.
func (e *Engine) isIdle(c *Call) bool {
	onlySends := len(c.sequence.Sends) == 1 && len(c.sequence.Receives) == 0
	return c == &e.call && onlySends && c.job.Reducer == nil && (!c.hasLocalCopies() || c.job.InPlace())
}

// prefersCMA reports whether the receivers of s should read its chunk, which has length bytes and is not in shared
// memory, with cross-memory attach.
func (e *Engine) prefersCMA(c *Call, s *program.Step, length int) bool {
	j := c.job
	if length < lane.MinCMA || !j.Source.InHugePages || !e.node.MayUseCMA(j.Reducer != nil) {
		return false
	}
	if len(s.Messages) > 1 {
		return length >= lane.MinReplicated
	}
	if e.node.Host.Oversubscribed() || e.node.LaneOf(s.Messages[0]).IsFar(length) {
		return true
	}

	// Staging takes two copies, but the sender and the receiver make them in parallel. That is faster than one
	// copy by the kernel, unless the sender also has data of its own to copy or receive.
	senderIsBusy := j.Layout.Collective.HasBlocks() && j.ResultLen > 0
	return senderIsBusy && length >= lane.MinNearChunk
}

// mayLend reports whether the send s may lend its data instead of copying it. The data must be in the source,
// and must not be overwritten before the receivers have read it. The call must also run alone. If it overlapped
// with others, the earlier calls could not complete until the peers had made progress in this one.
func (c *Call) mayLend(s *program.Step, p piece) bool {
	if !c.alone || !c.job.Method.WithinHost || s.From[0].In != program.Source {
		return false
	}

	isInPlace := s.Overwritten && &c.source[p.chunk.Source] == &c.result[p.chunk.Result]
	return !isInPlace
}
