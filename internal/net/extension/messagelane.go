package extension

import (
	"github.com/ringo-ccl/ringo/transport"
)

// A LaneConn is a Conn whose messages may travel on a lane in shared memory.
type LaneConn interface {
	transport.Conn
	// Lane returns the lane of the connection, or nil if it has none. The lane can be used, even after the connection
	// has been closed, until the caller calls its Release.
	Lane() MessageLane
}

const (
	// LaneHeaderSize is the length in bytes of the header that begins a packet on a [MessageLane].
	LaneHeaderSize = 32
	// MaxLanePayload is the most bytes that follow the header of such a packet. The lanes of a large group take fewer.
	MaxLanePayload = 16 << 10
)

// A MessageLane lets the owner of a transport transfer a message without a request, a completion or the transport's
// lock. Such a message has the given Seq and a Tag of 0, and the other end may use a request for it. It keeps its order
// with the posted ones, so each direction may be used only while it has no outstanding request. Only the goroutine that
// may poll the transport may use the lane. A failure of the connection, or a fault in a buffer, is left for a request to
// report.
//
// A packet is a message that begins with a header and travels in one piece. A body is any message, of a length that
// the receiver knows. The parameters polls and expected are as for lane.Lane.Poll.
type MessageLane interface {
	// TrySend sends a packet. If it returns false, it has had no effect.
	TrySend(header *[LaneHeaderSize]byte, payload []byte, seq uint32) (ok bool)
	// Next returns the next message where it lies in shared memory, if it has arrived and is a packet. Otherwise header
	// is nil.
	Next(polls, expected int, seq uint32) (header *[LaneHeaderSize]byte, payload []byte)
	// Take removes the packet that Next has returned. The sender may overwrite it at once.
	Take()

	// SendBody sends b for as long as the receiver keeps up, and reports whether it has sent all of it. If not, the caller
	// must post b next, and that request sends the rest.
	SendBody(b []byte, polls int, seq uint32) (done bool)
	// RecvBody is like SendBody for a receive.
	RecvBody(b []byte, polls int, seq uint32) (done bool)

	// Release ends the caller's use of the lane.
	Release()
}
