package tcp

import (
	"context"
	"net"

	"github.com/ringo-ccl/ringo/internal/connlimit"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// socketKey tells the listening ports of this process apart: Transports that agree in it share one.
type socketKey struct {
	cfg  Config
	host string
}

// Listen accepts connections on the process's one port for this configuration.
func (t *Transport) Listen(ctx context.Context) (transport.Listener, error) {
	open := func(ctx context.Context) (net.Listener, error) {
		return connlimit.Listen(ctx, t.cfg.Listen, t.cfg.Ports.Min, t.cfg.Ports.Max)
	}
	return t.Serve(ctx, socketKey{t.cfg, stream.HostID()}, open, func(a net.Addr, socketID uint64) (string, error) {
		ep, err := advertisedEndpoint(t.cfg, t.Identity().RendezvousIP, a.(*net.TCPAddr).Port)
		ep.socketID = socketID
		return ep.String(), err
	})
}
