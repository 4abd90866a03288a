//go:build linux && cgo

package verbs

import (
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/verbs/internal/ibv"
)

// conn is a queue pair and the control connection that it was made over. The
// Transport's owner owns it.
type conn struct {
	t            *Transport
	index        int // in t.conns
	peer         transport.Peer
	rail         int
	control      transport.Conn
	qp           *ibv.QP
	recvBufs     recvBuffers
	handshake    handshakeState
	established  bool  // both pairs are connected
	controlErr   error // what the control connection ended with; counts when the device has no more to say
	err          error // why the connection is dead, for every later request
	errQueueFull error // what a post to a full queue answers

	sends      queue
	posted     int // of them, from the oldest on: the device has them
	recvs      queue
	advertised int // of them: the peer has a credit for them
	granted
	unsignaled int // requests since the last whose end is reported
	wrs        [maxBatch]ibv.WR
	inlineData [maxBatch][messageSize]byte // the messages in work
}

// granted are the places that the peer has for messages.
type granted struct {
	credits    [queueDepth]message
	creditHead int // of those that are not used
	numCredits int // how many there are
}

// maxBatch is how many requests one call hands to the device.
const maxBatch = 32

// pending is a queued request.
type pending struct {
	transport.Request
	region    *region
	truncated bool // a send that was longer than its receive
}

// queue is a fixed ring of requests, oldest first.
type queue struct {
	ring    [queueDepth]pending
	head, n int
}

func (q *queue) at(i int) *pending { return &q.ring[(q.head+i)%queueDepth] }

// A request's id says whose it is and what it was.
type requestKind uint64

const (
	wrPayload requestKind = iota // a payload, or the news that there is none
	wrCredit                     // credits
	wrRecv                       // a message; the place follows
)

func (c *conn) requestID(p requestKind, slot int) uint64 {
	return uint64(c.index)<<32 | uint64(p)<<16 | uint64(slot)
}

func connIndex(id uint64) int { return int(id >> 32) }

func (c *conn) Peer() transport.Peer { return c.peer }

func (c *conn) PostSend(r transport.Request) error { return c.post(&c.sends, "send", r) }

func (c *conn) PostRecv(r transport.Request) error { return c.post(&c.recvs, "recv", r) }

func (c *conn) post(q *queue, op string, r transport.Request) error {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	if c.err != nil {
		return c.err
	}
	if q.n == queueDepth {
		return c.errQueueFull
	}
	reg, _ := r.Region.(*region)
	if err := r.Check(c.t.maxMessage, reg != nil && reg.t == c.t && !reg.closed); err != nil {
		return c.t.opError(op, c.peer.Rank, err)
	}
	if reg != nil {
		reg.inUse++
	}
	*q.at(q.n) = pending{Request: r, region: reg}
	q.n++
	c.advance()
	return nil
}

// advance hands the device what it can do now.
func (c *conn) advance() {
	for c.established && c.err == nil {
		n := c.appendCredits(0)
		n = c.appendSends(n)
		if n == 0 {
			return
		}
		if err := c.qp.PostSend(c.wrs[:n]); err != nil {
			c.fail("post", fmt.Errorf("%w: %w", transport.ErrPeerLost, err))
		}
	}
}

// appendCredits adds credits for receives that the peer does not know of to the n requests in
// work.
func (c *conn) appendCredits(n int) int {
	for ; c.advertised < c.recvs.n && n < maxBatch; n++ {
		p := c.recvs.at(c.advertised)
		m := message{kind: msgCredit, n: uint32(p.Len)}
		if p.Len > 0 {
			m.addr, m.rkey = uint64(p.region.m.Address())+uint64(p.Off), p.region.mrs[c.rail].RKey
		}
		c.setMessageWR(n, m, wrCredit)
		c.advertised++
	}
	return n
}

// appendSends adds sends for which there are credits.
func (c *conn) appendSends(n int) int {
	for c.posted < c.sends.n && c.numCredits > 0 && n+2 <= maxBatch {
		p, to := c.sends.at(c.posted), c.credits[c.creditHead]
		c.creditHead, c.numCredits = (c.creditHead+1)%queueDepth, c.numCredits-1
		m := message{kind: msgPayload, seq: p.Seq, tag: p.Tag, n: uint32(p.Len)}
		switch {
		case p.Len > int(to.n):
			m.kind, p.truncated = msgTruncated, true
		case p.Len > 0:
			c.wrs[n] = ibv.WR{Local: uint64(p.region.m.Address()) + uint64(p.Off), Remote: to.addr, Length: uint32(p.Len),
				ID:   c.requestID(wrPayload, 0), // told only if it fails
				LKey: p.region.mrs[c.rail].LKey, RKey: to.rkey}
			n++
		}
		c.setMessageWR(n, m, wrPayload)
		n++
		c.posted++
	}
	return n
}

// setMessageWR makes work[n] a message. The ends of payloads are reported, and those of every
// few others: the device's queue is emptied by reports only.
func (c *conn) setMessageWR(n int, m message, p requestKind) {
	m.put(&c.inlineData[n])
	c.unsignaled++
	w := &c.wrs[n]
	*w = ibv.WR{ID: c.requestID(p, 0), Local: uint64(mem.Bytes(c.inlineData[n][:]).Address()), Length: messageSize, Send: true, Inline: true, Signaled: p == wrPayload || c.unsignaled >= maxBatch/2}
	if w.Signaled {
		c.unsignaled = 0
	}
}

// handleWC takes the end of one of the pair's requests.
func (c *conn) handleWC(d *ibv.WC) {
	if c.err != nil {
		return // what was on its way when the connection ended
	}
	if d.Status != 0 {
		c.handleErrorWC(d)
		return
	}
	switch requestKind(d.ID >> 16 & 0xffff) {
	case wrPayload:
		p := c.sends.at(0)
		if p.truncated {
			c.fail("send", fmt.Errorf("%w: %d bytes", transport.ErrTruncated, p.Len))
			return
		}
		c.posted--
		c.complete(&c.sends, transport.Completion{Seq: p.Seq, Tag: p.Tag, N: p.Len})
	case wrRecv:
		m, err := parseMessage(c.recvBufs.take(int(d.ID&0xffff), int(d.Bytes)))
		if err == nil {
			err = c.recvBufs.repost(c)
		}
		if err != nil {
			c.fail("recv", err)
			return
		}
		c.handleMessage(m)
	}
	c.advance()
}

// handleMessage acts on a message.
func (c *conn) handleMessage(m message) {
	switch {
	case m.kind == msgCredit && c.numCredits < queueDepth:
		c.credits[(c.creditHead+c.numCredits)%queueDepth] = m
		c.numCredits++
	case m.kind == msgPayload && c.advertised > 0 && int(m.n) <= c.recvs.at(0).Len:
		c.advertised--
		c.complete(&c.recvs, transport.Completion{Seq: m.seq, Tag: m.tag, N: int(m.n)})
	case m.kind == msgTruncated && c.advertised > 0:
		c.fail("recv", fmt.Errorf("%w: %d bytes (operation %d, tag %#x) for a receive of %d", transport.ErrTruncated, m.n, m.seq, m.tag, c.recvs.at(0).Len))
	default:
		c.fail("recv", fmt.Errorf("%w: %+v with %d receives offered", transport.ErrProtocol, m, c.advertised))
	}
}

// complete removes the oldest request of q and reports it.
func (c *conn) complete(q *queue, done transport.Completion) {
	p := q.at(0)
	if p.region != nil {
		p.region.inUse--
	}
	done.ID, done.Peer = p.ID, c.peer
	*p = pending{}
	q.head = (q.head + 1) % queueDepth
	q.n--
	c.t.done.Add(done)
}

// fail ends the connection: every outstanding request gets err.
func (c *conn) fail(op string, err error) {
	if c.err != nil {
		return
	}
	c.err = c.t.opError(op, c.peer.Rank, err)
	c.destroyQP() // first: afterwards nobody reads or writes the requests' memory
	if errors.Is(err, transport.ErrPeerClosed) {
		c.completePostedSends()
	}
	for c.sends.n > 0 {
		c.complete(&c.sends, transport.Completion{Err: c.err})
	}
	for c.recvs.n > 0 {
		c.complete(&c.recvs, transport.Completion{Err: c.err})
	}
	c.sendCloseReason(err)
	c.control.Close()
	c.handshake.close()
}

// completePostedSends ends the sends that the device has. A peer that has closed on purpose will acknowledge them no more, though it may have them:
// acknowledgements can be lost. As with a socket, a send that has ended says only that its memory is free.
func (c *conn) completePostedSends() {
	for ; c.posted > 0 && !c.sends.at(0).truncated; c.posted-- {
		p := c.sends.at(0)
		c.complete(&c.sends, transport.Completion{Seq: p.Seq, Tag: p.Tag, N: p.Len})
	}
}

// destroyQP gives back the pair and its memory.
func (c *conn) destroyQP() {
	if !c.established && c.qp != nil {
		c.t.connecting--
	}
	c.established = false
	if c.qp != nil {
		c.qp.Close()
		c.qp = nil
	}
	c.recvBufs.close()
}

// Close ends the connection and tells the peer.
func (c *conn) Close() error {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	if !errors.Is(c.err, transport.ErrClosed) {
		c.fail("close", transport.ErrClosed)
	}
	return nil
}
