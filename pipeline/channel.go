package pipeline

import (
	"errors"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/transport"
)

// A channel tracks the messages of one route, which lists a flow's sends to one peer or its receives from it.
//
// A cursor walks the route by window, then operation, then sub-chunk. For a route with the operations
// A and B:
//
//	|       window 0        |       window 1        |
//	|A0 A1 A2 A3 B0 B1 B2 B3|A4 A5 A6 A7 B4 B5 B6 B7|
//	|<---- done ---->|<-in flight->^ cursor
//
// The number of sub-chunks in flight is limited to the depth times the number of connections:
//
//	            reset                  markPosted reaches the limit
//	idle ------------------> posting --------------------------------------> full
//	  ^                       |   ^                                           |
//	  +-----------------------+   +-------------------------------------------+
//	   the cursor has passed       a send or receive completes or, if the
//	   the last window             receive feeds a reduction, that does
//
// The cursor skips empty sub-chunks. It stops at one that is not ready or whose window has not started,
// even if later ones could be posted. Both ends therefore use the same order, and the nth send matches
// the nth receive, on connection n modulo the number of connections. No tag matching is needed.
type channel struct {
	endpoint
	conns  []transport.Conn
	active []transport.Conn // the connections that the flow uses
	local  *localChannel    // replaces the connections on a local route
	route  []int32          // indexes into Flow.Ops

	pacer     *pacer // nil unless the sub-chunks may travel in parts
	peerPaces bool   // the peer has said in its fingerprint that it paces this call

	fingerprints        staging.Span // the one to send, or one to receive per active connection
	pendingFingerprints int          // requests for fingerprints that have not completed

	// The cursor is at the next sub-chunk to be posted.
	window     int // its number
	routeIndex int // index into route
	position   int // within the window
	nextConn   int // index into active

	inFlight int                  // sub-chunks posted or deferred, but not yet completed or reduced
	bounces  *staging.ScratchBufs // bounce buffers; valid only in runs with unregistered memory
	deferred []deferredSend       // oldest first

	// hostBounces holds bounce buffers in host memory, for connections whose NIC cannot access the GPU. It is nil
	// until the run needs it.
	hostBounces *staging.ScratchBufs

	// The fields local, pacer and bounces may point to these, which saves allocating them.
	ownLocal   localChannel
	ownPacer   pacer
	ownBounces staging.ScratchBufs
}

// An endpoint is one direction of the traffic with a peer.
type endpoint struct {
	peer    int
	sending bool
}

// reset makes c a channel without connections, whose cursor is at the start of route.
func (c *channel) reset(route *program.Route, sending bool) {
	c.endpoint = endpoint{peer: route.Peer, sending: sending}
	c.conns = nil
	c.active = nil
	c.local = nil
	c.pacer = nil
	c.hostBounces = nil
	c.route = route.Ops
	c.pendingFingerprints = 0

	c.window = 0
	c.routeIndex = 0
	c.position = 0
	c.nextConn = 0
	c.inFlight = 0
	c.deferred = c.deferred[:0]
}

// advance moves the cursor to the next sub-chunk.
func (c *channel) advance() {
	c.position++
	if c.position < subChunksPerWindow {
		return
	}

	c.position = 0
	c.routeIndex++
	if c.routeIndex < len(c.route) {
		return
	}

	c.routeIndex = 0
	c.window++
}

// conn returns the connection for the next sub-chunk.
func (c *channel) conn() transport.Conn {
	if c.pacer != nil {
		return c.pacer
	}
	return c.active[c.nextConn]
}

// markPosted counts a sub-chunk as in flight and moves to the next connection.
func (c *channel) markPosted() {
	c.inFlight++
	c.nextConn++
	if c.nextConn == len(c.active) {
		c.nextConn = 0
	}
}

// openChannels provides a channel for each route of the flow. It reuses those of earlier flows.
func (l *loop) openChannels() {
	in, out := l.flow.In, l.flow.Out
	for len(l.channels) < len(in)+len(out) {
		l.channels = append(l.channels, new(channel))
	}
	l.recvs = l.channels[:len(in)]
	l.sends = l.channels[len(in):][:len(out)]

	for i, c := range l.recvs {
		l.openChannel(c, &in[i], false)
	}
	for i, c := range l.sends {
		l.openChannel(c, &out[i], true)
	}
}

func (l *loop) openChannel(c *channel, route *program.Route, sending bool) {
	c.reset(route, sending)
	if route.Local { // see setUpLocalChannels
		c.local = &c.ownLocal
		return
	}

	p := l.connections.peers[route.Peer]
	c.fingerprints = p.received
	if sending {
		c.fingerprints = p.sent
	}

	c.conns = p.conns
	c.active = p.conns
	if len(c.conns) > 1 && l.routeBytes(c) < l.cfg.MinStriped {
		c.active = c.conns[:1]
	}
	l.connected = append(l.connected, c)
}

// routeBytes returns the total size of the messages of c, which is the same at both of its ends.
func (l *loop) routeBytes(c *channel) int {
	total := 0
	for _, opIndex := range c.route {
		op := &l.flow.Ops[opIndex]
		total += l.messageBytes(op, l.partition.Len(l.chunkOf(op)))
	}
	return total
}

// maxMessages returns a bound on the number of sub-chunks that c carries.
func (l *loop) maxMessages(c *channel) int {
	return len(c.route) * l.partition.perWindow * l.partition.windows
}

// nextSubChunk moves c's cursor past any empty sub-chunks, and returns the sub-chunk at the cursor with
// the size of its message in bytes. It returns false if c is full or the window has not started.
func (l *loop) nextSubChunk(c *channel) (s subChunk, size int, ok bool) {
	limit := l.depth * max(len(c.active), 1) // a local channel has no connections
	for c.inFlight < limit && c.window < l.started {
		// A window can retire before the cursor has passed its empty sub-chunks, and a later window may then be using
		// its struct. Therefore compute the length from c.window, and not from the number in that struct.
		opIndex := c.route[c.routeIndex]
		op := &l.flow.Ops[opIndex]
		length := l.partition.subChunkLen(l.chunkOf(op), c.window, c.position)
		if length > 0 {
			s = l.subChunkAt(l.windows.at(c.window), opIndex, c.position)
			return s, l.messageBytes(op, length), true
		}
		c.advance()
	}
	return subChunk{}, 0, false
}

// failUnlessQueueFull handles the error of a post. A full queue is no failure: nothing was posted, and
// the next call of progress tries again.
func (l *loop) failUnlessQueueFull(err error) {
	if !errors.Is(err, transport.ErrQueueFull) {
		l.setError(err)
	}
}
