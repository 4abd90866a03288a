package tcp

import (
	"context"
	"net"

	"github.com/ringo-ccl/ringo/internal/connlimit"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// socket tells the listening ports of this process apart: Transports that agree in it share one.
type socket struct {
	cfg  Config
	host string
}

// Listen accepts connections on the process's one port for this configuration.
func (t *Transport) Listen(ctx context.Context) (transport.Listener, error) {
	open := func(ctx context.Context) (net.Listener, error) {
		return connlimit.Listen(ctx, t.cfg.Listen, t.cfg.Ports.Min, t.cfg.Ports.Max)
	}
	return t.Serve(ctx, socket{t.cfg, stream.HostID()}, open, func(a net.Addr, number uint64) (string, error) {
		ep, err := advertised(t.cfg, t.Identity().Via, a.(*net.TCPAddr).Port)
		ep.number = number
		return ep.String(), err
	})
}
