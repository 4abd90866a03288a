package inproc

import (
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// conn implements [transport.Conn]. It is one end of a duplex.
type conn struct {
	t           *inprocTransport
	peer        transport.Peer
	accepted    bool // created by Accept and not by Dial
	duplex      *duplex
	side        int      // index in duplex.ends
	outstanding [2]int   // by opKind: posted and not yet polled; used only by the owner
	errFull     [2]error // by opKind: preallocated, because a full queue is part of steady state
}

// newConn returns a conn that becomes usable once it is passed to newDuplex.
func newConn(t *inprocTransport, peer transport.Peer, accepted bool) *conn {
	c := &conn{t: t, peer: peer, accepted: accepted}
	for kind, name := range opNames {
		c.errFull[kind] = opError(name, peer.Rank, transport.ErrQueueFull)
	}
	return c
}

// Peer returns the remote rank and the connection's index.
func (c *conn) Peer() transport.Peer { return c.peer }

// PostSend posts a send. It copies the data if the matching receive is already posted.
func (c *conn) PostSend(req transport.Request) error { return c.post(opSend, req) }

// PostRecv posts a receive. It copies the data if the matching send has already arrived.
func (c *conn) PostRecv(req transport.Request) error { return c.post(opRecv, req) }

func (c *conn) post(kind opKind, req transport.Request) error {
	buf, reg, err := requestBytes(c.t, opNames[kind], c.peer.Rank, req)
	if err != nil {
		return err
	}
	network := c.t.job.net
	if c.outstanding[kind] == network.cfg.QueueDepth {
		return c.errFull[kind]
	}

	var now time.Time // stays zero if messages take no time
	if network.modeled() {
		now = time.Now()
	}
	posted := request{Request: req, buf: buf, region: reg}
	dir := c.duplex.direction(c.side, kind)
	delayed, broke, err := dir.post(kind, posted, now)
	if err != nil {
		return opError(opNames[kind], c.peer.Rank, err)
	}
	c.outstanding[kind]++

	// A failed copy is reported in the completions, so the post itself succeeds.
	if broke {
		c.duplex.failTruncated()
	}
	if delayed {
		// The peer may be asleep without a timer for this arrival.
		peerEnd := c.duplex.ends[1-c.side]
		peerEnd.t.completions.signal()
	}
	return nil
}

// Close closes the connection gracefully.
func (c *conn) Close() error {
	c.t.removeConn(c)
	c.duplex.fail(c.side, transport.ErrClosed, transport.ErrPeerClosed)
	return nil
}
