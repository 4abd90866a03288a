//go:build !linux || !cgo

package verbs

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/net/ibv"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/transport"
)

// In this build, ibv.Load always fails and explains why.

func (*Driver) open(context.Context, topo.Settings, transport.Identity, *topo.Topology, []topo.Port) (transport.Transport, error) {
	return nil, openError(ibv.Load())
}
