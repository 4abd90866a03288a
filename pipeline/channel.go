package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/transport"
)

// channel is the traffic to or from one peer during a run: a cursor over its route, in the order window, operation, unit. Both ends walk
// the same order, so the n-th send meets the n-th receive, on lane n modulo the number of lanes.
type channel struct {
	peer        int
	conns       []transport.Conn // those of the other direction, too
	fingerprint int              // index of the channel's first fingerprint buffer
	route       []int32

	window     int // cursor
	routeIndex int // index into route
	subChunk   int
	lane       int
	inFlight   int // posted units that have not come, gone or been added

	bounces  *staging.Slots // what passes through when the transport does not know a buffer
	deferred []deferredSend // posted units that are being copied there, oldest first
}

// deferredSend is a message that is being copied to its slot, or waits behind such a one.
type deferredSend struct {
	transport.Request
	conn    transport.Conn
	copySeq uint64 // of the last copy that was posted before it
}

// reset sets the cursor to the start of a run.
func (c *channel) reset(route []int32) {
	c.route = route
	c.window, c.routeIndex, c.subChunk, c.lane = 0, 0, 0, 0
	c.inFlight = 0
	c.deferred = c.deferred[:0]
}

// advance moves the cursor to the next unit.
func (c *channel) advance() {
	if c.subChunk++; c.subChunk < subChunksPerWindow {
		return
	}
	c.subChunk = 0
	if c.routeIndex++; c.routeIndex < len(c.route) {
		return
	}
	c.routeIndex = 0
	c.window++
}

// conn is the connection of the next unit.
func (c *channel) conn() transport.Conn { return c.conns[c.lane] }

// markPosted counts a unit that was posted.
func (c *channel) markPosted() {
	c.inFlight++
	if c.lane++; c.lane == len(c.conns) {
		c.lane = 0
	}
}
