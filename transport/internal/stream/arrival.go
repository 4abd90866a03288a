//go:build unix

package stream

// This file matches messages with receives, and puts their pieces together. dispatch.go describes the frames.
//
// The first socket begins the messages in order. Any number may then be arriving, and each socket reads its pieces
// directly into their receives. A piece of a message that has not begun stays in the kernel, and so does all that
// follows it on that socket. Reassembly therefore needs no memory.

import (
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/fifo"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/transport"
)

// An arrival is a message that has begun, and has not been delivered.
type arrival struct {
	frame     wire.Frame // its Data or Divided frame
	buf       []byte     // for the payload: a receive, or unexpectedQueue.arriving
	unclaimed int        // bytes for which no frame has begun
	missing   int        // bytes for which no frame has ended
}

// arrivals holds the arriving messages of a connection, oldest first. They are numbered as in type dispatch. An
// unexpected message is always the only one, so that no later message can take a receive that is posted for it.
type arrivals struct {
	messages    fifo.Queue[arrival]
	oldest      uint32 // the number of messages.At(0)
	draining    bool   // the sockets are about to be closed; see readRemaining
	quietChecks int    // since the latest input; see checkBrokenSocket
}

// next returns the number of the next message to begin.
func (a *arrivals) next() uint32 { return a.oldest + uint32(a.messages.Len()) }

// isFuture reports whether a message has yet to begin.
func (a *arrivals) isFuture(message uint32) bool { return int32(message-a.next()) >= 0 }

// at returns an arriving message.
func (a *arrivals) at(message uint32) *arrival { return a.messages.At(int(message - a.oldest)) }

// findRecv returns the index of the oldest free receive that the message of f matches, or -1.
func (c *conn) findRecv(f *wire.Frame) int {
	send := transport.Request{Seq: f.Seq, Ahead: f.Ahead}
	recvs := c.recvs.All()
	for i := range recvs {
		if !recvs[i].matched && transport.Matches(&send, &recvs[i].Request) {
			return i
		}
	}
	return -1
}

// mayBegin reports whether beginMessage, without justCompleted, would find a place for the message of f or fail the
// connection. The owner sleeps by this answer, so the two must agree.
func (c *conn) mayBegin(f *wire.Frame) bool {
	return c.unexpected.arriving == nil && (c.findRecv(f) >= 0 || c.mayBuffer(f))
}

// beginMessage selects the destination of the message of f, and reports whether there is one. justCompleted says
// that the owner has yet to see a completed receive.
func (c *conn) beginMessage(f *wire.Frame, justCompleted bool) bool {
	if c.unexpected.arriving != nil {
		return false
	}

	var buf []byte
	switch i := c.findRecv(f); {
	case i >= 0:
		p := c.recvs.At(i)
		if !c.checkFits(f, p) {
			return false
		}
		buf = p.match(c.arrivals.next(), f.Len)
	case justCompleted && f.Len > maxBufferedRecv:
		return false // the owner is likely to post this receive next, which saves a copy
	case !c.mayBuffer(f):
		return false
	case c.unexpected.bytes+f.Len > maxUnexpected:
		c.fail("recv", fmt.Errorf("%w: the peer has sent more than %d MiB ahead of their receives (operation %d)",
			transport.ErrProtocol, maxUnexpected>>20, f.Seq))
		return false
	default:
		c.unexpected.arriving = c.newUnexpected(*f)
		buf = c.unexpected.arriving.buf[:f.Len]
	}

	*c.arrivals.messages.Push() = arrival{frame: *f, buf: buf, unclaimed: f.Len - f.PayloadLen(), missing: f.Len}
	return true
}

// match reserves the receive p for a message of n bytes, and returns the memory for them.
func (p *pending) match(message uint32, n int) []byte {
	p.matched = true
	p.message = message
	return p.bytes()[:n]
}

// placePiece reports whether the piece f is a part of an arriving message. Otherwise it fails the connection.
func (c *conn) placePiece(f *wire.Frame) bool {
	a := &c.arrivals

	// With these limits, no socket is still reading into a message once its last byte has been counted.
	if isArriving := f.Message-a.oldest < uint32(a.messages.Len()); isArriving {
		m := a.at(f.Message)
		if f.Len <= m.unclaimed && f.Offset+f.Len <= len(m.buf) {
			m.unclaimed -= f.Len
			return true
		}
	}
	c.fail("recv", fmt.Errorf("%w: message %d does not lack %d bytes at offset %d", transport.ErrProtocol, f.Message, f.Len, f.Offset))
	return false
}

// matchUnexpected moves an arriving unexpected message to a receive that has been posted for it, if there are both.
// Only its first n bytes have arrived, and no socket is reading others. It returns false if the connection fails.
func (c *conn) matchUnexpected(n int) bool {
	held := c.unexpected.arriving
	if held == nil {
		return true
	}
	i := c.findRecv(&held.frame)
	if i < 0 {
		return true
	}

	p := c.recvs.At(i)
	if !c.checkFits(&held.frame, p) || !c.copyPayload(p.bytes(), held.buf[:n]) {
		return false
	}
	c.arrivals.messages.At(0).buf = p.match(c.arrivals.oldest, held.frame.Len)
	c.unexpected.arriving = nil
	c.freeUnexpected(held)
	return true
}

// deliverArrivals delivers the oldest messages for as long as they are complete. It reports whether that has
// completed a receive.
func (c *conn) deliverArrivals() (completed bool) {
	a := &c.arrivals
	for a.messages.Len() > 0 && a.messages.At(0).missing == 0 {
		m := a.messages.At(0)
		if ok := c.matchUnexpected(m.frame.Len); !ok {
			break
		}

		if held := c.unexpected.arriving; held != nil {
			*c.unexpected.arrived.Push() = held
			c.unexpected.arriving = nil
		} else {
			c.completeRecv(c.recvOf(a.oldest), &m.frame)
			completed = true
		}
		a.messages.Remove(0)
		a.oldest++
	}
	return completed
}

// recvOf returns the index of the receive that an arriving message has matched.
func (c *conn) recvOf(message uint32) int {
	i := 0
	for !c.recvs.At(i).matched || c.recvs.At(i).message != message {
		i++
	}
	return i
}

// completeRecv completes the i-th oldest receive, which holds the payload of f.
func (c *conn) completeRecv(i int, f *wire.Frame) {
	c.complete(&c.recvs, i, transport.Completion{Seq: f.Seq, Tag: f.Tag, N: f.Len})
}

// checkFits reports whether the payload of f fits receive p. Otherwise it fails the connection.
func (c *conn) checkFits(f *wire.Frame, p *pending) bool {
	if f.Len <= p.Len {
		return true
	}

	// The control frame cannot always be sent. The sockets stay open until Close, or the peer would report a loss first.
	c.first.sendControlFrame(wire.Truncated)
	c.failRequests("recv", fmt.Errorf("%w: got %d bytes (operation %d, tag %#x), receive buffer holds %d",
		transport.ErrTruncated, f.Len, f.Seq, f.Tag, p.Len))
	return false
}

// copyPayload copies src to dst and reports whether dst was accessible. Otherwise it fails the connection.
func (c *conn) copyPayload(dst, src []byte) bool {
	fault := safecopy.Copy(dst, src)
	if fault != nil {
		c.failMemoryFault("recv")
	}
	return fault == nil
}

// checkEnd fails the connection if its input has ended.
func (c *conn) checkEnd() {
	if c.inputHasEnded() {
		c.fail("recv", c.endReason())
	}
}

// inputHasEnded reports whether a receive waits for something that cannot arrive anymore.
//
// The end of one socket does not show that. A peer closes all of them at once, and the pieces of its last messages may
// still be on their way on the others.
func (c *conn) inputHasEnded() bool {
	switch {
	case !c.first.wantsInput():
		return false
	case c.arrivals.messages.Len() == 0:
		return c.first.rx.state == ended
	case c.growth.unconfirmed > 0:
		return false
	}

	for _, s := range c.sockets {
		if !s.isBlocked() {
			return false
		}
	}
	return true
}

// endReason returns why nothing more arrives.
func (c *conn) endReason() error {
	if c.peerClosed {
		return transport.ErrPeerClosed
	}
	for _, s := range c.sockets {
		if s.rx.state == ended {
			return s.rx.end
		}
	}
	return fmt.Errorf("%w: message %d is incomplete, and all sockets have gone on to later ones", transport.ErrProtocol, c.arrivals.oldest)
}

// checkBrokenSocket is called with each stall check during which the owner waits for c. It fails the connection if a
// socket has ended without a Bye, and the others do not complete the arriving messages. If only that socket is
// broken, they never end.
func (c *conn) checkBrokenSocket() {
	const patience = 2 // checks without input

	a := &c.arrivals
	isBroken := func(s *socket) bool { return s.rx.state == ended && !errors.Is(s.rx.end, transport.ErrPeerClosed) }
	if c.recvs.Len() == 0 || a.messages.Len() == 0 || !slices.ContainsFunc(c.sockets, isBroken) {
		return
	}

	a.quietChecks++
	if a.quietChecks > patience {
		c.fail("recv", c.endReason())
		c.t.Wake()
	}
}
