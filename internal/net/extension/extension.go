// Package extension defines the optional interfaces of the built-in transports. A group finds them
// with type assertions, and works without them, so they can change without affecting other transports.
package extension

import (
	"context"
	"errors"

	"github.com/ringo-ccl/ringo/transport"
)

// Local is a transport whose ranks share memory, like those of packages shm and inproc.
type Local interface {
	transport.Transport
	SharedMemory
}

// TCP lists everything that the transport of package tcp implements. A wrapper that embeds it hides none
// of the optional interfaces.
type TCP interface {
	transport.Transport
	transport.Flusher
	Caller
	HostSetter
	Multinetwork
	Multisocket
	NATAdviser
	NetworkDescriber
	PathDescriber
	Sleeper
	LossCounter
}

// A Caller is a Transport that can carry the control channel between processes.
type Caller interface {
	// Call sends a request to the rank that listens at addr, and returns its response.
	Call(ctx context.Context, addr string, rank int, request []byte) ([]byte, error)
	// OnCall sets the function that answers requests.
	OnCall(handle func(request []byte) (response []byte))
}

// ErrUnreachable means that a Call did not even reach the host of the peer.
var ErrUnreachable = errors.New("host unreachable")

// ErrBusy means that the process of the peer is alive, but cannot answer a Call because its Go runtime runs no
// goroutines at the moment. The request has not arrived.
var ErrBusy = errors.New("the process is alive, but its goroutines cannot run")

// ErrHungUp means that the peer has ended a connection without announcing that, as it does when its process exits.
var ErrHungUp = errors.New("connection closed unexpectedly")

// ErrCannotAccept indicates that accept(2) has failed continuously for the peer timeout, usually because the
// process is out of file descriptors. It can occur even if no peer has dialed. Pending connections remain
// queued, and the caller may retry Accept.
var ErrCannotAccept = errors.New("cannot accept connections")
