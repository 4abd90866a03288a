//go:build unix

package stream

// This file matches messages with receives, and puts their pieces together. dispatch.go describes the frames.
//
// A message begins when its Data or Divided frame is read from the first socket, and is arriving from then
// until it is delivered. Several messages may be arriving at once, and each socket reads its pieces directly
// into their receive buffers. If a piece overtakes the beginning of its message, its payload stays in the
// kernel, along with everything behind it on that socket. Reassembly therefore needs no memory of its own.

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
	unclaimed int        // bytes of the payload for which no frame header has been read yet
	missing   int        // bytes of the payload whose frames have not been read completely
}

// arrivals holds the arriving messages of a connection, oldest first. They are numbered as in type dispatch.
// While an unexpected message is arriving, no other message may be. Otherwise, if the owner posted the receive
// for the unexpected message meanwhile, a later message could take that receive.
type arrivals struct {
	messages    fifo.Queue[arrival]
	oldest      uint32 // the number of messages.At(0)
	draining    bool   // the sockets are about to be closed; see readRemaining
	quietChecks int    // stall checks since the latest input; see checkBrokenSocket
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

// mayBegin reports whether beginMessage, with justCompleted false, would either find a place for the message of
// f or fail the connection. The two must agree, because the owner uses mayBegin to decide whether it may sleep.
// A wrong false would make it sleep although it could make progress, and a wrong true would make it spin.
func (c *conn) mayBegin(f *wire.Frame) bool {
	return c.unexpected.arriving == nil && (c.findRecv(f) >= 0 || c.mayBuffer(f))
}

// beginMessage selects the destination of the message of f, which is a matching receive or else a buffer for an
// unexpected message. It reports whether it has found one. justCompleted is set if this poll has completed a
// receive, so that the owner may be about to post the next one.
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

	// The pieces of a message may not add up to more than its length, even if a faulty peer sends overlapping
	// ones. That ensures that no socket is still reading into the buffer when the message is delivered.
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

// matchUnexpected handles a receive that was posted while its message was already arriving as an unexpected
// one. It copies the n bytes that have arrived to the receive, which then gets the rest directly. No socket may
// be reading into the message meanwhile. It does nothing if there is no such message or receive, and returns
// false only if the connection fails.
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

	// Tell the peer if possible. That fails if the socket is full or in the middle of a frame, so also keep the
	// sockets open until Close. Otherwise the peer would report a lost connection before it learns the real cause.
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
// It is not enough that one socket has ended. A peer closes all its sockets at once, and the pieces of its last
// messages may still be on their way on the other sockets.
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

// checkBrokenSocket is called at each stall check during which the owner waits for c. Suppose that one socket
// breaks while it carries a piece, and the others stay open. The message can never complete, but inputHasEnded
// does not notice that, because the other sockets might still bring the piece. So if a socket has ended without
// a Bye while a message is arriving, the third check without any input fails the connection.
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
