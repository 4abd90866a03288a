package extension

import (
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// An ImmediateConn is a Conn that can transfer a small message without a request or a completion, like
// fi_inject in libfabric. Implementing it is optional. Its methods take unregistered host memory, of which
// only a payload may be inaccessible. If one returns false, it has not changed the connection; the caller then
// posts a request, which also reports any error.
type ImmediateConn interface {
	transport.Conn
	// TrySend sends header followed by payload as one message, with the given Seq and a Tag of 0.
	TrySend(header, payload []byte, seq uint32) (ok bool)
	// TryRecv copies the first len(header) bytes of the next message to header, and receives the others
	// where p says. If wait is set, it may poll for a few microseconds.
	TryRecv(header []byte, p Placer, wait bool) (ok bool)
}

// A Placer decides from its header whether and where an [ImmediateConn] receives a message.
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
