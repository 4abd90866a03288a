package tcp

import (
	"context"
	"net"

	"github.com/ringo-ccl/ringo/internal/connlimit"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// socketKey identifies a listening socket. Transports with the same key and token share it.
type socketKey struct {
	cfg  Config
	host string
}

// Listen starts accepting connections. Transports in one process that have the same Config and job
// token share a port.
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
