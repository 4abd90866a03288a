//go:build unix

package stream

import (
	"math/bits"
	"sync"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/fifo"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// maxOptionalUnexpected limits the bytes of unexpected messages in a Transport. Beyond it, a message stays in
	// the socket, unless a receive with an earlier Seq is waiting. The data for that receive may be behind the
	// message, which must therefore be read in any case. Only the sender can limit such messages.
	maxOptionalUnexpected = 16 << 20
	// maxUnexpected limits the bytes per connection that a faulty peer can make this rank hold.
	maxUnexpected = 256 << 20
	// unexpectedOverhead is counted for each message, so that the limits also apply to empty ones.
	unexpectedOverhead = 128
)

// An unexpectedMessage is a message that is read before its receive is posted. Either it was sent with
// Request.Ahead, so that a message that is needed sooner may be behind it, or the socket is about to be closed.
type unexpectedMessage struct {
	frame wire.Frame
	buf   []byte // starts with the payload
}

// unexpectedPools[i] holds the unused messages whose buf has 2^i bytes.
var unexpectedPools [32]sync.Pool

// sizeClass returns the index in unexpectedPools for a payload of n bytes.
func sizeClass(n int) int { return bits.Len(uint(max(n, 1) - 1)) }

// unexpectedQueue holds the unexpected messages of a connection. No message in arrived matches a posted
// receive, because post delivers such a message at once.
type unexpectedQueue struct {
	arrived  fifo.Queue[*unexpectedMessage]
	arriving *unexpectedMessage // the arriving message, if it is unexpected
	bytes    int                // of both, with their overhead
}

// take removes and returns the oldest message that has arrived and matches recv, or nil.
func (q *unexpectedQueue) take(recv *transport.Request) *unexpectedMessage {
	for i, m := range q.arrived.All() {
		send := transport.Request{Seq: m.frame.Seq, Ahead: m.frame.Ahead}
		if transport.Matches(&send, recv) {
			return q.arrived.Take(i)
		}
	}
	return nil
}

// mayBuffer reports whether the message of f, which matches no receive, may become an unexpected one now.
func (c *conn) mayBuffer(f *wire.Frame) bool {
	if c.arrivals.messages.Len() > 0 {
		return false
	}
	if c.arrivals.draining { // a longer message cannot have arrived in full
		return c.unexpected.bytes+f.Len <= maxUnexpected
	}
	if !f.Ahead {
		return false // no message with an earlier Seq can be behind it, so it may wait in the socket
	}
	if c.t.unexpectedBytes+f.Len <= maxOptionalUnexpected {
		return true
	}

	for i := range c.recvs.Len() {
		if isEarlier := int32(c.recvs.At(i).Seq-f.Seq) < 0; isEarlier {
			return true
		}
	}
	return false
}

// newUnexpected returns a message with space for the payload of f.
func (c *conn) newUnexpected(f wire.Frame) *unexpectedMessage {
	class := sizeClass(f.Len)
	m, ok := unexpectedPools[class].Get().(*unexpectedMessage)
	if !ok {
		m = &unexpectedMessage{buf: make([]byte, 1<<class)}
	}
	m.frame = f
	c.countUnexpected(f.Len + unexpectedOverhead)
	return m
}

// freeUnexpected undoes newUnexpected.
func (c *conn) freeUnexpected(m *unexpectedMessage) {
	c.countUnexpected(-m.frame.Len - unexpectedOverhead)
	unexpectedPools[sizeClass(m.frame.Len)].Put(m)
}

// discardUnexpected drops all unexpected messages of a connection that this rank closes.
func (c *conn) discardUnexpected() {
	c.countUnexpected(-c.unexpected.bytes)
	c.unexpected = unexpectedQueue{}
}

func (c *conn) countUnexpected(bytes int) {
	c.unexpected.bytes += bytes
	c.t.unexpectedBytes += bytes
}

// deliverUnexpected completes the newest receive with m, and frees m.
func (c *conn) deliverUnexpected(m *unexpectedMessage) {
	defer c.freeUnexpected(m)

	// c.err is nil or ErrPeerClosed. Clear it so that a truncation or a fault can replace it, which makes later
	// posts fail.
	closed := c.err
	c.err = nil

	newest := c.recvs.Len() - 1
	p := c.recvs.At(newest)
	if c.checkFits(&m.frame, p) && c.copyPayload(p.bytes(), m.buf[:m.frame.Len]) {
		c.completeRecv(newest, &m.frame)
		c.err = closed
	}
}
