package p2p

import (
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/sys/fifo"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// depth is the maximum number of outstanding requests per channel. With fragments of 64 KiB, it covers a round
	// trip of 100 µs at 400 Gbit/s.
	depth = 128
	// maxSendBufs is the maximum number of outstanding headers of an outgoing channel. An incoming one has
	// at most one, because a header determines where the next bytes belong.
	maxSendBufs = 8
	// packetBufsSize is the length of peer.packetBufs, unless the peer has a lane.
	packetBufsSize = (1 + maxSendBufs) * maxPacketSize
	// pollBatch is the most completions that one poll takes.
	pollBatch = 32
)

// The IDs of transport requests.
const (
	sendID = iota
	recvID
)

// A channel is one direction of a connection. Its requests complete in order, and carry their number
// as their Seq.
type channel struct {
	id                uint64
	requests          [depth]request // by number, modulo depth
	posted, completed uint32
	headers           int // outstanding requests that are headers
	headersPosted     uint32
	bytes             int // in the bodies and the outstanding fragments
	filled            int // bytes of packets in the next packet buffer, which postPacketBuf has yet to post

	body    body
	later   fifo.Queue[body] // of the further packets of a bundle
	bounces [bouncesPerChannel]bounce
	bounced uint32 // number of fragments that have been posted with a bounce buffer
}

// A request is an outstanding header, or bytes [off, off+n) of the data of op.
type request struct {
	op     *op // nil for a header
	off, n int
	bounce *bounce // stands in for the data, or is nil
}

// A body holds what has yet to be posted of the data behind a packet: bytes [off, end) of the data of op.
type body struct {
	op       *op // nil if there is none
	off, end int
}

func (c *channel) outstanding() int { return int(c.posted - c.completed) }

// nextPacketBuf returns the offset in peer.packetBufs for the next header of an outgoing channel.
func (c *channel) nextPacketBuf(r *route) int {
	index := int(c.headersPosted) & (r.sendBufs - 1)
	return index * r.packetBufSize
}

// incomingPacketBuf returns the offset of the incoming packet buffer, which takes the rest of peer.packetBufs.
func (r *route) incomingPacketBuf() int { return r.sendBufs * r.packetBufSize }

// hasPacketBuf reports whether another header may be posted on an outgoing channel.
func (c *channel) hasPacketBuf(r *route) bool {
	// The peer takes the next bundle only after the outstanding fragments. Hold that bundle back meanwhile, so
	// that more packets can join it.
	collecting := r.bundles && c.headers > 0 && c.bytes > 0
	return c.headers < r.sendBufs && !collecting
}

// hasRoom reports whether the connection takes another request on c.
func (c *channel) hasRoom(r *route) bool { return c.outstanding() < r.depth }

// post posts transport request tr, which r describes.
func (c *channel) post(conn transport.Conn, tr transport.Request, r request) error {
	tr.ID = c.id
	tr.Seq = c.posted

	var err error
	if c.id == sendID {
		err = conn.PostSend(tr)
	} else {
		err = conn.PostRecv(tr)
	}
	if err != nil {
		return err
	}

	c.requests[c.posted%depth] = r
	c.posted++
	if r.op == nil {
		c.headers++
		c.headersPosted++
	}
	return nil
}

// pop removes and returns the oldest outstanding request.
func (c *channel) pop() request {
	r := c.requests[c.completed%depth]
	c.completed++
	c.bytes -= r.n
	if r.op == nil {
		c.headers--
	}
	if r.bounce != nil {
		r.bounce.state = bounceIdle
	}
	return r
}

// skip counts a packet or fragment that was sent or received without a request, so that later requests get the
// right Seq.
func (c *channel) skip() {
	c.posted++
	c.completed++
}

// beginBody makes the next n > 0 bytes of o the fragments that follow the latest header on c.
func (c *channel) beginBody(o *op, n int) error {
	if !o.bound {
		if err := o.peer.route.domain.Bind(&o.binding, o.Data); err != nil {
			return err
		}
		o.bound = true
	}

	b := body{op: o, off: o.offset, end: o.offset + n}
	if c.body.op == nil {
		c.body = b
	} else {
		*c.later.Push() = b
	}
	c.bytes += n
	o.offset += n
	o.holds++
	return nil
}

// nextBody replaces the body, which has been posted.
func (c *channel) nextBody() {
	c.body = body{}
	if c.later.Len() > 0 {
		c.body = c.later.Take(0)
	}
}

// postBody posts as many fragments of c's bodies as possible.
func (p *peer) postBody(c *channel) error {
	for c.body.op != nil && c.hasRoom(p.route) {
		o := c.body.op
		r := request{op: o, off: c.body.off, n: min(p.route.fragmentSize, c.body.end-c.body.off)}
		tr := transport.Request{Region: o.binding.Region, Off: o.binding.Off + r.off, Len: r.n}

		access := staging.ThroughHost
		if tr.Region != nil {
			access = staging.AccessOf(p.conn, tr.Region)
		}
		if access == staging.Undecided { // the header has not completed
			return nil
		}
		if access == staging.ThroughHost {
			var err error
			r.bounce, err = p.gpus.takeBounce(c, &r)
			if r.bounce == nil {
				return err
			}
			tr.Region = r.bounce.Region
			tr.Off = 0
		}
		if err := c.post(p.conn, tr, r); err != nil {
			return err
		}

		// Each outstanding fragment needs a hold on o; see op.holds. The last fragment takes over the hold that
		// beginBody has added, and each earlier one adds its own.
		c.body.off += r.n
		if c.body.off == c.body.end {
			c.nextBody()
		} else {
			o.holds++
		}
	}
	return nil
}
