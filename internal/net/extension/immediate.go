package extension

import (
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// An ImmediateConn is a Conn that can transfer a small message at once, without a request or a completion,
// like fi_inject in libfabric. Implementing it is optional.
//
// Its methods take host memory that need not be registered. A header must be valid memory, whereas a payload
// may turn out to be inaccessible. If a method returns false, it has not changed the connection. The caller
// then posts an ordinary request instead, whose completion also reports any error.
type ImmediateConn interface {
	transport.Conn
	// TrySend sends header followed by payload as one message, with the given Seq and a Tag of 0.
	TrySend(header, payload []byte, seq uint32) (ok bool)
	// TryRecv copies the first len(header) bytes of the next message to header. It then asks p for a buffer, and
	// receives the rest of the message there. If wait is set, it may poll for a few microseconds for a message
	// to arrive.
	TryRecv(header []byte, p Placer, wait bool) (ok bool)
}

// A Placer looks at the header of a message, and decides whether an [ImmediateConn] receives the message, and
// into which buffer.
type Placer interface {
	// Place returns the buffer for the n bytes after the header of the message with the given Seq. The
	// message is received only if ok is set and payload has exactly n bytes. Place must not use the transport.
	Place(n int, seq uint32) (payload []byte, ok bool)
}

// A RebindableRegion is a MemoryRegion that can be reused, which saves Send and Recv an allocation. Only
// a Transport that does not pin memory may implement it.
type RebindableRegion interface {
	transport.MemoryRegion
	// Rebind points the region at other host memory. No request on it may be outstanding.
	Rebind(m mem.Memory)
}
