package transport

import (
	"errors"
	"fmt"
)

// Sentinel errors wrapped by the errors of every transport. Test for them with errors.Is.
var (
	// ErrNotSupported means that the host or the build lacks a required feature or resource. The
	// wrapping error gives the cause.
	ErrNotSupported = errors.New("not supported")
	// ErrQueueFull means that a Conn already has QueueDepth outstanding sends or receives.
	ErrQueueFull = errors.New("queue full")
	// ErrTruncated means that a message was longer than the matching receive buffer.
	ErrTruncated = errors.New("message exceeds the receive buffer")
	// ErrPeerLost means that the peer died or is unreachable.
	ErrPeerLost = errors.New("peer lost")
	// ErrPeerClosed means that the peer closed the connection gracefully.
	ErrPeerClosed = errors.New("peer closed the connection")
	// ErrClosed means that the local transport, connection or resource is closed.
	ErrClosed = errors.New("closed")
	// ErrRegionInUse means that a region has outstanding requests.
	ErrRegionInUse = errors.New("memory region has outstanding requests")
	// ErrFault means that a request's local buffer is unmapped or read-only.
	ErrFault = errors.New("local buffer cannot be read or written")
	// ErrPeerFault means that the peer's buffer is unmapped or read-only.
	ErrPeerFault = errors.New("peer's buffer cannot be read or written")
	// ErrProtocol means that the peer violated the wire protocol.
	ErrProtocol = errors.New("protocol violation")
	// ErrInvalid means that an argument is invalid, such as a range outside its region.
	ErrInvalid = errors.New("invalid request")
)

// OpError describes a failed transport operation.
type OpError struct {
	Transport string // the driver's name
	Op        string // "dial", "send", "recv", …
	Peer      int    // the peer's rank, or -1 if there is no peer
	Err       error  // the cause; usually wraps one of the sentinels or the error of a context
}

// Error returns a message such as "tcp: send rank 3: peer lost".
func (e *OpError) Error() string {
	if e.Peer < 0 {
		return fmt.Sprintf("%s: %s: %v", e.Transport, e.Op, e.Err)
	}
	return fmt.Sprintf("%s: %s rank %d: %v", e.Transport, e.Op, e.Peer, e.Err)
}

// Unwrap returns the cause.
func (e *OpError) Unwrap() error { return e.Err }

// A GPUDirectError reports that a NIC does not access the memory of a GPU, whose data must therefore
// pass through the host. It wraps [ErrNotSupported].
type GPUDirectError struct {
	Cause  string `json:"cause"`  // the code in logs and in "ringo doctor", such as "gpudirect-distance"
	Detail string `json:"detail"` // what happened, and on which NIC
	Fix    string `json:"fix"`    // what an operator can do
}

// Error returns e.Detail.
func (e *GPUDirectError) Error() string { return e.Detail }

// Unwrap returns ErrNotSupported.
func (e *GPUDirectError) Unwrap() error { return ErrNotSupported }
