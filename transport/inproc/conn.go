package inproc

import (
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// Conn is one end of a link. The owner of its Transport owns it.
type Conn struct {
	t           *Transport
	peer        transport.Peer
	accepted    bool // by Accept, not Dial
	link        *link
	side        int      // which end of link this is
	outstanding [2]int   // by half: posted and not yet polled
	errFull     [2]error // by half: prepared, so that a full queue costs nothing
}

func newConn(t *Transport, peer transport.Peer, accepted bool) *Conn {
	c := &Conn{t: t, peer: peer, accepted: accepted}
	for h, name := range opNames {
		c.errFull[h] = opError(name, peer.Rank, transport.ErrQueueFull)
	}
	return c
}

// Peer is the rank and lane of the other end.
func (c *Conn) Peer() transport.Peer { return c.peer }

// PostSend queues q for sending; if its receive is there, it copies the bytes.
func (c *Conn) PostSend(q transport.Request) error { return c.post(opSend, q) }

// PostRecv queues q to be filled; if its send is there, it copies the bytes.
func (c *Conn) PostRecv(q transport.Request) error { return c.post(opRecv, q) }

func (c *Conn) post(h opKind, q transport.Request) error {
	buf, reg, err := requestBytes(c.t, opNames[h], c.peer.Rank, q)
	if err != nil {
		return err
	}
	if c.outstanding[h] == c.t.job.net.cfg.QueueDepth {
		return c.errFull[h]
	}
	var now time.Time
	if c.t.job.net.modeled() {
		now = time.Now()
	}
	delayed, ok, err := c.link.direction(c.side, h).post(h, request{buf: buf, region: reg, id: q.ID, seq: q.Seq, tag: q.Tag}, now)
	if err != nil {
		return opError(opNames[h], c.peer.Rank, err)
	}
	c.outstanding[h]++
	if !ok {
		c.link.truncated()
	}
	if delayed { // the peer may sleep without a timer for this arrival
		c.link.ends[1-c.side].t.completions.signal()
	}
	return nil
}

// Close ends the connection and tells the peer that this was on purpose.
func (c *Conn) Close() error {
	c.t.removeConn(c)
	c.link.fail(c.side, transport.ErrClosed, transport.ErrPeerClosed)
	return nil
}
