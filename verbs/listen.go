//go:build linux && cgo

package verbs

import (
	"context"

	"github.com/ringo-ccl/ringo/transport"
)

// listener accepts control connections and creates a QP for each.
type listener struct {
	transport.Listener
	t *verbsTransport
}

// Listen starts accepting connections on the control transport.
func (t *verbsTransport) Listen(ctx context.Context) (transport.Listener, error) {
	l, err := t.control.Listen(ctx)
	if err != nil {
		return nil, err
	}
	return &listener{Listener: l, t: t}, nil
}

func (l *listener) Accept(ctx context.Context) (transport.Conn, error) {
	control, err := l.Listener.Accept(ctx)
	if err != nil {
		return nil, err
	}
	return l.t.newConn(control)
}

// Dial connects to the rank that listens at addr.
func (t *verbsTransport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	control, err := t.control.Dial(ctx, addr, peer)
	if err != nil {
		return nil, err
	}
	return t.newConn(control)
}
