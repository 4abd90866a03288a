package inproc

import (
	"context"

	"github.com/ringo-ccl/ringo/transport"
)

// Local is a [transport.Driver] backed by one process-wide Network, so its ranks need not share a
// Network value. It cannot reach other processes. The zero value is ready to use.
type Local struct{}

// processNetwork is the Network of every Local.
var processNetwork = NewNetwork(Config{})

// Name returns "inproc".
func (Local) Name() string { return driverName }

// Open joins the process's Network.
func (Local) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	return processNetwork.Open(ctx, id)
}
