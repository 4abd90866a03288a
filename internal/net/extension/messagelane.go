package extension

import "github.com/ringo-ccl/ringo/transport"

// A LaneConn is a Conn whose messages may travel on a lane in shared memory.
type LaneConn interface {
	transport.Conn
	// Lane returns the lane of the connection, or nil if it has none. The lane can be used, even after the connection
	// has been closed, until the caller calls its Release.
	Lane() MessageLane
}

// A MessageLane lets the owner of a transport transfer a short message at once, without a request, a completion or the
// transport's lock. Such messages keep their order with the posted ones, so each direction may be used only while it has
// no outstanding request. Only the goroutine that may poll the transport may use the lane. A failure of the connection
// is left for a request to report.
type MessageLane interface {
	// TrySend sends header followed by payload as one message, with the given Seq and a Tag of 0. header has at most
	// lane.MaxNote bytes. If it returns false, it has had no effect, and the caller can post the message.
	TrySend(header, payload []byte, seq uint32) (ok bool)
	// Next returns the next message where it lies in shared memory, provided that it has the given Seq and a Tag of 0, and
	// TrySend could have sent it. Otherwise it returns nil. polls and expected are as for lane.Lane.Poll.
	Next(polls, expected int, seq uint32) []byte
	// Take removes the message that Next has returned. The sender may overwrite it at once.
	Take()
	// Release ends the caller's use of the lane.
	Release()
}
