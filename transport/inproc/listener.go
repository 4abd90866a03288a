package inproc

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/ringo-ccl/ringo/transport"
)

// listener accepts connections from the other ranks of its Network.
type listener struct {
	t         *inprocTransport
	dials     chan dialRequest // unbuffered, so every request that is sent gets a result
	closeOnce sync.Once
	closed    chan struct{}
}

// dialRequest is a Dial waiting for an Accept.
type dialRequest struct {
	from   *inprocTransport
	index  int
	result chan dialResult // capacity 1, so that Accept does not wait for the dialer
}

// dialResult is the dialer's end of the connection, or the reason for refusing it.
type dialResult struct {
	conn *conn
	err  error
}

func newListener(t *inprocTransport) *listener {
	return &listener{t: t, dials: make(chan dialRequest), closed: make(chan struct{})}
}

// Addr returns an address of the form "inproc:<network ID>/<rank>".
func (l *listener) Addr() string { return l.t.job.net.addr(l.t.id.Rank) }

// Accept returns the next connection from a rank of the same job.
func (l *listener) Accept(ctx context.Context) (transport.Conn, error) {
	for {
		if err := ctx.Err(); err != nil {
			return nil, opError("accept", noPeer, err)
		}

		select {
		case req := <-l.dials:
			accepted, dialed, err := l.admit(req)
			req.result <- dialResult{conn: dialed, err: err}
			if err == nil {
				return accepted, nil
			}
			l.t.id.Logger.Warn("refused a connection", "transport", driverName, "from", req.from.id.Rank, "cause", err)
		case <-ctx.Done(): // reported at the top of the loop
		case <-l.closed:
			return nil, opError("accept", noPeer, transport.ErrClosed)
		}
	}
}

var errListenerClosed = fmt.Errorf("%w: the listener is closed", transport.ErrPeerLost)

// admit authenticates the dialer and creates both ends of the connection.
func (l *listener) admit(req dialRequest) (accepted, dialed *conn, err error) {
	acceptor, dialer := l.t, req.from
	if !sameJob(acceptor.id, dialer.id) {
		return nil, nil, fmt.Errorf("%w: the peer has a different token or world size", transport.ErrProtocol)
	}

	// Join the ends before adding them, because a concurrent Close fails the duplex of every added conn.
	accepted = newConn(acceptor, transport.Peer{Rank: dialer.id.Rank, Index: req.index}, true)
	dialed = newConn(dialer, transport.Peer{Rank: acceptor.id.Rank, Index: req.index}, false)
	duplex := newDuplex(&acceptor.job.net.cfg, dialed, accepted)

	if err := acceptor.addConn(accepted); err != nil {
		if errors.Is(err, transport.ErrClosed) {
			// Dial returns this error, and reserves ErrClosed for the caller's own transport.
			err = errListenerClosed
		}
		return nil, nil, err
	}
	if err := dialer.addConn(dialed); err != nil {
		acceptor.removeConn(accepted)
		duplex.fail(dialed.side, transport.ErrClosed, transport.ErrPeerClosed)
		return nil, nil, err
	}
	return accepted, dialed, nil
}

// Close stops accepting connections. Established connections stay open.
func (l *listener) Close() error {
	l.closeOnce.Do(func() {
		close(l.closed)
		l.t.removeListener(l)
	})
	return nil
}
