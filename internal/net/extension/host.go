package extension

import (
	"context"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// SpinDuration is the maximum time that an inter-process transport spin-waits before it sleeps.
// Sleeping is avoided because a wakeup takes microseconds and may move the rank to a busy CPU.
const SpinDuration = time.Millisecond

// MaxSpareCPUs is the largest value of transport.Host.SpareCPUs.
const MaxSpareCPUs = 15

// A HostSetter is a Transport that adapts its waiting to the host.
type HostSetter interface {
	// SetHost describes the caller's host. The owner calls it at most once, before it uses shared memory
	// or posts a request. Without it, the transport assumes the zero Host.
	SetHost(h transport.Host)
}

// A Multisocket is a Transport that spreads the large messages of one Conn over several sockets by itself.
type Multisocket interface {
	// SetSockets fixes the number of sockets per Conn at n, from 1 to 16. Without it, the transport adapts the
	// number to the network. All peers must make the same call, and must do so before they post any request.
	SetSockets(n int)
	// SocketsInUse returns the largest number of sockets on which this rank sends to any one peer, which is at
	// least 1. It is safe for concurrent use.
	SocketsInUse() int
}

// A Sleeper is a Transport that can wait without spinning, for callers with a spin loop of their own.
type Sleeper interface {
	// Sleep is like Transport.Wait, but does not spin. The caller must have just polled.
	Sleep(ctx context.Context) error
}
