package inproc

import (
	"context"
	"fmt"
	"sync"

	"github.com/ringo-ccl/ringo/transport"
)

// Listener accepts connections from the other ranks of its Network.
type Listener struct {
	t      *Transport
	dials  chan dialRequest // unbuffered, so every request that is sent gets a result
	once   sync.Once
	closed chan struct{}
}

// dialRequest is a Dial waiting for an Accept.
type dialRequest struct {
	from   *Transport
	lane   int
	result chan dialResult // capacity 1
}

type dialResult struct {
	conn *Conn
	err  error
}

func newListener(t *Transport) *Listener {
	return &Listener{t: t, dials: make(chan dialRequest), closed: make(chan struct{})}
}

// Addr returns an address of the form "inproc:<network ID>/<rank>".
func (l *Listener) Addr() string { return l.t.job.net.addr(l.t.id.Rank) }

// Accept returns the next connection from a rank of the same job.
func (l *Listener) Accept(ctx context.Context) (transport.Conn, error) {
	for {
		if err := ctx.Err(); err != nil {
			return nil, opError("accept", -1, err)
		}
		select {
		case req := <-l.dials:
			local, remote, err := l.admit(req)
			req.result <- dialResult{remote, err}
			if err == nil {
				return local, nil
			}
			l.t.id.Logger.Warn("refused a connection", "transport", driverName, "from", req.from.id.Rank, "cause", err)
		case <-ctx.Done():
		case <-l.closed:
			return nil, opError("accept", -1, transport.ErrClosed)
		}
	}
}

// admit authenticates the dialer and creates both ends of the connection.
func (l *Listener) admit(req dialRequest) (local, remote *Conn, err error) {
	if !sameJob(l.t.id, req.from.id) {
		return nil, nil, fmt.Errorf("%w: the peer has a different token or world size", transport.ErrProtocol)
	}
	local = newConn(l.t, transport.Peer{Rank: req.from.id.Rank, Lane: req.lane}, true)
	remote = newConn(req.from, transport.Peer{Rank: l.t.id.Rank, Lane: req.lane}, false)
	link := newLink(&l.t.job.net.cfg, remote, local)
	if err := l.t.addConn(local); err != nil {
		return nil, nil, err
	}
	if err := req.from.addConn(remote); err != nil {
		l.t.removeConn(local)
		link.fail(remote.side, transport.ErrClosed, transport.ErrPeerClosed)
		return nil, nil, err
	}
	return local, remote, nil
}

// Close stops accepting connections. Established connections stay open.
func (l *Listener) Close() error {
	l.once.Do(func() {
		close(l.closed)
		l.t.removeListener(l)
	})
	return nil
}
