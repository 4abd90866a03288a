package steps

import (
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/sys/hostmem"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
	"github.com/ringo-ccl/ringo/reduce"
)

const (
	// localCopyPiece is the number of bytes that a waiting rank copies before it looks for its message again.
	localCopyPiece = 16 << 10
	// cachedCopyPiece is the number of bytes that the built-in copy still writes through the cache.
	cachedCopyPiece = 512 << 10
)

// copy runs the Copy s on p, and reports whether it has done so.
func (e *Engine) copy(c *Call, s *program.Step, p piece) (done bool, err error) {
	from := &s.From[0]
	if from.Message == nil {
		lane.Copy(c.memory(s.To, p), c.memory(from.Location, p))
		return true, nil
	}

	m := &c.messages[from.Message.ID]
	if m.settled {
		return true, nil
	}
	data, arrived, err := e.receive(c, s, from.Message, p)
	if !arrived || err != nil {
		return false, err
	}
	if m.shared {
		return e.copyShared(c, s, p)
	}
	if m.Lent {
		return true, e.copyLent(c, s, p)
	}

	c.place.Tracer.Begin(observe.Fetching, 0, p.size)
	lane.Copy(c.memory(s.To, p), data)
	c.place.Tracer.End(observe.Fetching, 0)
	return true, e.consume(c, from.Message, p)
}

// copyLent is the end of copy for a message that is lent.
func (e *Engine) copyLent(c *Call, s *program.Step, p piece) error {
	from := s.From[0].Message
	m := &c.messages[from.ID]
	if s.To.In == program.Result { // unlike a scratch buffer, it can take all pieces at once
		p.size = p.chunk.Len
		m.settled = true
	}

	l := c.messages[from.ID].lane
	if err := c.fetch(l, &m.Fragment, c.memory(s.To, p), p.off); err != nil {
		return err
	}
	return e.consume(c, from, p)
}

// copyShared is the end of copy for a loan whose lender copies a part of it.
func (e *Engine) copyShared(c *Call, s *program.Step, p piece) (done bool, err error) {
	from := s.From[0].Message
	m := &c.messages[from.ID]
	l := e.node.LaneOf(from)
	dst := c.result[p.chunk.Result:][:p.chunk.Len]

	// A rank with a chunk of its own to copy does that first, and leaves more of the loan to the lender.
	for c.hasLocalCopies() {
		e.copyLocally(c, c.job.MaxChunkLen)
	}
	for start, end, claimed := l.Claim(); claimed; start, end, claimed = l.Claim() {
		if err := c.fetch(l, &m.Fragment, dst[start:end], start); err != nil {
			return false, err
		}
	}

	if condition, done := l.FinishShare(&m.Fragment); !done {
		c.blockOn(condition)
		return false, nil
	}
	m.settled = true
	return true, e.consume(c, from, p)
}

// fetch fills dst from byte off of the loan f, which has arrived on l.
func (c *Call) fetch(l *intranode.Lane, f *intranode.Fragment, dst []byte, off int) (err error) {
	c.place.Tracer.Begin(observe.Fetching, 0, len(dst))
	if f.Data == nil {
		err = l.ReadLent(dst, f, off)
	} else {
		c.copyLarge(dst, f.Data[off:][:len(dst)])
	}
	c.place.Tracer.End(observe.Fetching, 0)
	return err
}

// reduce runs the Reduce s on p, and reports whether it has done so.
func (e *Engine) reduce(c *Call, s *program.Step, p piece) (done bool, err error) {
	for i := len(c.operands); i < len(s.From); i++ {
		from := &s.From[i]
		if from.Message == nil {
			c.operands = append(c.operands, c.memory(from.Location, p))
			continue
		}

		data, arrived, err := e.receive(c, s, from.Message, p)
		if !arrived || err != nil {
			return false, err
		}
		c.operands = append(c.operands, data)
	}

	ranks := 0
	if s.Finish {
		ranks = c.job.NumInputs
	}
	c.place.Tracer.Begin(observe.Reducing, 0, p.size)
	if c.job.Wire == nil {
		c.job.Reducer.Reduce(c.memory(s.To, p), ranks, c.operands...)
	} else {
		err = e.reduceScaled(c, s, c.memory(s.To, p), ranks)
	}
	c.place.Tracer.End(observe.Reducing, 0)
	if err != nil {
		return false, err
	}

	for i := range s.From {
		c.operands[i] = nil // do not retain the caller's buffers
		if m := s.From[i].Message; m != nil {
			if err := e.consume(c, m, p); err != nil {
				return false, err
			}
		}
	}
	c.operands = c.operands[:0]
	return true, nil
}

// reduceScaled reduces the operands of c into dst. They are all inputs, each with the factor of its rank.
func (e *Engine) reduceScaled(c *Call, s *program.Step, dst []byte, ranks int) error {
	wire := c.job.Wire
	e.scaled = e.scaled[:0]
	for i, data := range c.operands {
		factor := wire.Prescale
		if m := s.From[i].Message; m != nil {
			factor = c.messages[m.ID].Factor
		}
		e.scaled = append(e.scaled, reduce.Operand{Memory: mem.Bytes(data), Type: wire.From, Factor: factor})
	}
	defer clear(e.scaled) // do not retain the caller's buffers

	result := reduce.Operand{Memory: mem.Bytes(dst), Type: wire.From}
	return e.stream.ReduceScaled(wire.Job.Reducer, result, ranks, e.scaled...)
}

// receive returns piece p of from, a message of s, if it has arrived. data is nil for a loan that needs
// cross-memory attach. The caller must call consume when it has read the data.
func (e *Engine) receive(c *Call, s *program.Step, from *program.Message, p piece) (data []byte, arrived bool, err error) {
	l := c.messages[from.ID].lane
	if l == nil {
		c.blockedOn = from.Peer
		return c.network.receive(from, p.size)
	}
	if !c.hasTurn(&l.Receives, from) {
		c.blockOn(l.MessageCondition(false))
		return nil, false, nil
	}

	m := &c.messages[from.ID]
	if !m.Lent {
		// Let Receive spin for the message, which is faster than returning to Engine.idle and spinning there. But do
		// not spin if idle could use the time for local copies.
		spin := c.alone && c.job.Method.WithinHost && !c.hasLocalCopies()
		arrived, err := l.Receive(c.envelope(p), p.size, spin, &m.Fragment)
		if err != nil {
			return nil, false, err
		}
		if !arrived {
			c.blockOn(l.MessageCondition(spin))
			return nil, false, nil
		}
		if !m.Lent {
			return m.Data, true, nil
		}

		// Only the slot that announces the loan is consumed here. The loan itself lasts until returnLoans.
		m.shared = s.Kind == program.Copy && s.To.In == program.Result && l.Share(&m.Fragment, c.job, p.chunk)
		l.Consume()
		c.hasBorrowed = true
		if m.shared {
			e.node.Notify()
		}
	}

	if m.Data == nil {
		return nil, true, nil
	}
	return m.Data[p.off:][:p.size], true, nil
}

// consume releases piece p of the message from. It fails if what has been read is not valid.
func (e *Engine) consume(c *Call, from *program.Message, p piece) error {
	l := c.messages[from.ID].lane
	if l == nil {
		return c.network.consume(from, p.size)
	}

	c.endTurn(&l.Receives)
	if c.messages[from.ID].Lent {
		return l.CheckLender()
	}
	l.Consume()
	return nil
}

// returnLoans returns what c has borrowed.
func (e *Engine) returnLoans(c *Call) {
	if !c.hasBorrowed {
		return
	}
	for _, from := range c.sequence.Receives {
		if m := &c.messages[from.ID]; m.Lent {
			c.messages[from.ID].lane.ReturnLoan(&m.Fragment)
		}
	}
}

func (c *Call) hasLocalCopies() bool { return len(c.copies) > 0 }

// copyLocally copies up to limit more bytes of a chunk that goes unchanged from the source to the result. No
// peer depends on this copy. The call therefore makes it while it would otherwise wait, and makes the rest at
// its end.
func (e *Engine) copyLocally(c *Call, limit int) {
	chunk := &c.job.Chunks[c.copies[0]]
	dst := c.result[chunk.Result:][c.copied:chunk.Len]
	src := c.source[chunk.Source:][c.copied:chunk.Len]

	if isInPlace := len(src) == 0 || &dst[0] == &src[0]; !isInPlace {
		n := min(len(src), limit)
		if n > minPiece && e.node != nil {
			e.node.Notify()
		}
		c.place.Tracer.Begin(observe.Copying, 0, n)
		c.copyLarge(dst[:n], src[:n])
		c.place.Tracer.End(observe.Copying, 0)

		c.copied += n
		if c.copied < chunk.Len {
			return
		}
	}

	c.copies = c.copies[1:]
	c.copied = 0
}

// copyLarge copies through the cache if the results of all ranks fit in half of the last-level cache. Otherwise
// it lets the copy bypass the cache, which is faster for data that does not fit.
func (c *Call) copyLarge(dst, src []byte) {
	layout := &c.job.Layout
	if len(src) > cachedCopyPiece && 2*layout.Ranks*layout.TotalLen() > hostmem.LastLevelCacheSize() {
		preempt.Copy(dst, src)
		return
	}

	for off := 0; off < len(src); off += cachedCopyPiece {
		lane.Copy(dst[off:], src[off:min(off+cachedCopyPiece, len(src))])
	}
}
