//go:build unix

package stream

// This file turns the sends of a connection into the frames of its sockets.
//
// Every message starts with a frame on the first socket, which therefore defines the order of the messages.
// That frame is normally a Data frame with the whole payload. A large message that uses several sockets starts
// with a Divided frame instead, which has no payload. The payload follows in Piece frames, on the sockets that
// package balance selects. Here, messages 7 and 8 are divided:
//
//	first socket   | Data 6 | Divided 7 | Piece 7 | Divided 8 | Data 9 |
//	second socket  | Piece 7 | Piece 8 | Piece 8 |
//	third socket   | Piece 7 | Piece 8 |
//
// A message gets its frames only after all earlier messages have all of theirs. On the second socket above, a
// piece of message 7 can therefore never be stuck behind a piece of message 8, which the receiver may be unable
// to read until it has finished message 7.
//
// If one socket breaks, the whole connection fails, because no copy of the sent data is kept that could go
// out again on another socket.

import (
	"time"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/fifo"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/balance"
)

// dispatch records how far the sends of a connection have been turned into frames and queued on sockets.
// Messages are numbered in posting order, modulo 2^32.
type dispatch struct {
	oldest uint32 // the number of sends.At(0)
	framed int    // the number of queued sends that have all their frames
	offset int    // the bytes of the next send that have a frame
	held   bool   // the balancer has refused the next piece

	balancer *balance.Balancer // nil before the first large message, or if the connection is limited to one socket
	pathDue  time.Duration     // see updatePath
}

// dispatchSends queues frames for as long as the sockets take them, and reports whether it queued any.
func (c *conn) dispatchSends() (queued bool) {
	d := &c.dispatch
	d.held = false

	for d.framed < c.sends.Len() {
		p := c.sends.At(d.framed)
		switch {
		case p.Len > balance.MinPiece && c.balances():
			if ok := c.dispatchPiece(p); !ok {
				return queued
			}
		case c.first.tx.isFull():
			return queued
		default:
			c.queueFrame(c.first, p, c.messageHeader(wire.Data, p), p.bytes())
			d.framed++
			if d.balancer != nil {
				d.balancer.SentSmall(wire.FrameSize + p.Len)
			}
			if c.first.sendBuffer != 0 { // a shrunk buffer must grow again even if no large message follows
				c.updatePath(c.t.now())
			}
		}
		queued = true
	}
	return queued
}

// isFull reports whether the socket has enough frames queued for its next burst of writes. Further data is held
// back, so that it can still go to a socket that turns out to be faster, or that has yet to open.
func (tx *sender) isFull() bool { return tx.bytes >= maxBurst }

// balances reports whether c may use several sockets. If so, it creates the balancer unless c already has one.
func (c *conn) balances() bool {
	if c.dispatch.balancer != nil {
		return true
	}
	least, most := c.socketRange()
	if most == 1 {
		return false
	}

	b := balance.New(&c.t.sampler.rank, least, most)
	for _, s := range c.sockets {
		b.AddSocket(s.slot)
	}
	c.dispatch.balancer = b
	return true
}

// dispatchPiece queues the next piece of p, the oldest send that lacks frames. It returns false if that has
// to wait.
func (c *conn) dispatchPiece(p *pending) bool {
	d := &c.dispatch
	now := c.t.now()
	c.updatePath(now)
	c.openSockets(d.balancer.Wanted())

	var full uint32
	for i, s := range c.sockets {
		if s.tx.isFull() {
			full |= 1 << i
		}
	}
	piece, ok := d.balancer.Next(p.Len, p.Len-d.offset, full)
	if !ok {
		d.held = true
		c.t.startSampling(c)
		return false
	}

	s := c.sockets[piece.Socket]
	payload := p.bytes()[d.offset:][:piece.Bytes]
	if s.isFirst() && piece.Bytes == p.Len {
		c.queueFrame(s, p, c.messageHeader(wire.Data, p), payload)
	} else {
		if d.offset == 0 {
			c.queueFrame(c.first, p, c.messageHeader(wire.Divided, p), nil)
		}
		header := wire.Frame{Kind: wire.Piece, Job: c.t.id.Job, Message: d.next(), Offset: d.offset, Len: piece.Bytes}
		c.queueFrame(s, p, header, payload)
	}
	d.balancer.Sent(piece, now)
	c.t.startSampling(c)

	d.offset += piece.Bytes
	if d.offset == p.Len {
		d.offset = 0
		d.framed++
	}
	return true
}

// updatePath tells the balancer the current round trip and retransmissions, and sets the send buffers to the
// size that the balancer wants. It does nothing if it has done so within the last pathInterval.
func (c *conn) updatePath(now time.Duration) {
	// One reading is not enough: the round trip of the handshake may have included time in a queue, and the
	// balancer must learn of new losses.
	const pathInterval = 20 * time.Millisecond

	d := &c.dispatch
	if now < d.pathDue {
		return
	}
	d.pathDue = now + pathInterval
	d.balancer.SetPath(c.t.cfg.Path(c.first.fd), now)

	size := d.balancer.SendBuffer(now)
	for _, s := range c.sockets {
		if s.sendBuffer != size {
			s.sendBuffer = size
			c.t.cfg.SetSendBuffer(s.fd, size)
		}
	}
}

// next returns the number of the oldest send that lacks frames.
func (d *dispatch) next() uint32 { return d.oldest + uint32(d.framed) }

// messageHeader returns the Data or Divided frame of p.
func (c *conn) messageHeader(kind wire.FrameKind, p *pending) wire.Frame {
	return wire.Frame{
		Kind:    kind,
		Job:     c.t.id.Job,
		Len:     p.Len,
		Seq:     p.Seq,
		Tag:     p.Tag,
		Ahead:   p.Ahead,
		Sockets: c.socketsToAskFor(),
	}
}

// queueFrame queues a frame of p, the oldest send that lacks frames, on s.
func (c *conn) queueFrame(s *socket, p *pending, header wire.Frame, payload []byte) {
	*s.tx.frames.Push() = outgoingFrame{header: header, payload: payload, message: c.dispatch.next()}
	s.tx.bytes += wire.FrameSize + len(payload)
	s.hasSent = true
	s.inFlight = true
	p.frames++
}

// frameWritten records that the kernel has accepted a whole frame of the given message. It then completes, in
// posting order, the sends whose frames have all been written.
func (c *conn) frameWritten(message uint32) {
	d := &c.dispatch
	c.sends.At(int(message-d.oldest)).frames--

	for d.framed > 0 && c.sends.At(0).frames == 0 {
		p := c.sends.At(0)
		c.complete(&c.sends, 0, transport.Completion{Seq: p.Seq, Tag: p.Tag, N: p.Len})
		d.oldest++
		d.framed--
	}
}

// dropFrames takes back all frames, because the sends are about to fail.
func (c *conn) dropFrames() {
	for _, s := range c.sockets {
		s.tx.frames = fifo.Queue[outgoingFrame]{}
		s.tx.bytes = 0
	}
	c.dispatch = dispatch{balancer: c.dispatch.balancer}
}
