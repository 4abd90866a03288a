package inproc

import (
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// Conn implements [transport.Conn].
type Conn struct {
	t           *Transport
	peer        transport.Peer
	accepted    bool // created by Accept and not by Dial
	link        *link
	side        int      // index in link.ends
	outstanding [2]int   // by opKind: posted and not yet polled
	errFull     [2]error // by opKind: preallocated ErrQueueFull errors
}

func newConn(t *Transport, peer transport.Peer, accepted bool) *Conn {
	c := &Conn{t: t, peer: peer, accepted: accepted}
	for kind, name := range opNames {
		c.errFull[kind] = opError(name, peer.Rank, transport.ErrQueueFull)
	}
	return c
}

// Peer returns the remote rank and the lane.
func (c *Conn) Peer() transport.Peer { return c.peer }

// PostSend posts a send. It copies the data if the matching receive is already posted.
func (c *Conn) PostSend(req transport.Request) error { return c.post(opSend, req) }

// PostRecv posts a receive. It copies the data if the matching send has already arrived.
func (c *Conn) PostRecv(req transport.Request) error { return c.post(opRecv, req) }

func (c *Conn) post(kind opKind, q transport.Request) error {
	buf, reg, err := requestBytes(c.t, opNames[kind], c.peer.Rank, q)
	if err != nil {
		return err
	}
	if c.outstanding[kind] == c.t.job.net.cfg.QueueDepth {
		return c.errFull[kind]
	}
	var now time.Time
	if c.t.job.net.modeled() {
		now = time.Now()
	}
	req := request{buf: buf, region: reg, id: q.ID, seq: q.Seq, tag: q.Tag}
	delayed, ok, err := c.link.direction(c.side, kind).post(kind, req, now)
	if err != nil {
		return opError(opNames[kind], c.peer.Rank, err)
	}
	c.outstanding[kind]++
	if !ok {
		c.link.failTruncated()
	}
	if delayed { // a sleeping peer must set its timer for this arrival
		c.link.ends[1-c.side].t.completions.signal()
	}
	return nil
}

// Close closes the connection gracefully.
func (c *Conn) Close() error {
	c.t.removeConn(c)
	c.link.fail(c.side, transport.ErrClosed, transport.ErrPeerClosed)
	return nil
}
