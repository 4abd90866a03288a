//go:build unix

package stream

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// listener queues the connections that a mux routes to one Transport until Accept takes them.
type listener struct {
	t       *Transport
	mux     *mux
	addr    string
	quit    chan struct{} // closed with the listener
	readyCh chan struct{} // capacity 1; signals that ready may be non-empty

	mu      sync.Mutex
	closed  bool
	claimed map[transport.Peer]bool
	ready   []incomingConn
}

// incomingConn is an authenticated connection whose dialer is waiting for the hello status.
type incomingConn struct {
	net.Conn
	peer transport.Peer
}

// reject sends status to the dialer and closes the connection.
func (in incomingConn) reject(status wire.HelloStatus) {
	in.Write([]byte{byte(status)})
	in.Close()
}

// Serve starts accepting connections. Transports in one process share a listening socket if their
// purpose, token and socket key (any comparable value) are equal. The first one calls open, and the
// socket is closed with the last listener.
//
// addr builds the address that other ranks dial from the socket's address and ID. Dialers pass that
// ID to Authenticate.
func (t *Transport) Serve(
	ctx context.Context,
	socket any,
	open func(context.Context) (net.Listener, error),
	addr func(net.Addr, uint64) (string, error),
) (transport.Listener, error) {
	l := &listener{t: t, quit: make(chan struct{}), readyCh: make(chan struct{}, 1), claimed: map[transport.Peer]bool{}}
	err := attachToMux(ctx, l, socket, open)
	if err == nil {
		if l.addr, err = addr(l.mux.l.Addr(), l.mux.socketID); err == nil {
			err = t.setListener(l)
		}
		if err != nil {
			l.Close()
		}
	}
	if err != nil {
		return nil, t.OpError("listen", -1, err)
	}
	return l, nil
}

func (l *listener) route() route { return route{l.t.id.Job, l.t.id.Rank} }

func (l *listener) Addr() string { return l.addr }

func (l *listener) Accept(ctx context.Context) (transport.Conn, error) {
	for {
		if a, ok := l.next(); ok {
			c, err := l.establish(a)
			if err == nil {
				return c, l.t.addConn(c)
			}
			l.unclaim(a.peer)
			if !errors.Is(err, transport.ErrPeerLost) {
				return nil, l.t.OpError("accept", a.peer.Rank, err)
			}
			continue
		}
		select {
		case <-l.readyCh:
		case <-ctx.Done():
			return nil, l.t.OpError("accept", -1, context.Cause(ctx))
		case <-l.quit:
			return nil, l.t.OpError("accept", -1, transport.ErrClosed)
		}
	}
}

// establish completes the handshake. It returns ErrPeerLost if the dialer has disconnected.
func (l *listener) establish(a incomingConn) (*conn, error) {
	defer a.Close()
	c, err := newConn(l.t, a.Conn, a.peer)
	if err != nil {
		return nil, err
	}
	err = transport.ErrPeerLost
	if c.sendHelloStatus(wire.Accepted) {
		err = c.openLink(a.Conn, false)
	}
	if err != nil {
		c.release(nil)
		return nil, err
	}
	return c, nil
}

// next dequeues the oldest connection.
func (l *listener) next() (in incomingConn, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.ready) == 0 {
		return in, false
	}
	in = l.ready[0]
	if l.ready = l.ready[1:]; len(l.ready) > 0 {
		l.signalReady() // another Accept call may be waiting
	}
	return in, true
}

func (l *listener) signalReady() {
	select {
	case l.readyCh <- struct{}{}:
	default:
	}
}

// Close stops listening and rejects the connections that are still queued.
func (l *listener) Close() error {
	return l.shutdown(func(in incomingConn) { in.reject(wire.ListenerClosed) })
}

// shutdown closes the listener and calls drop for each queued connection.
func (l *listener) shutdown(drop func(incomingConn)) error {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return nil
	}
	l.closed = true
	ready := l.ready
	l.ready = nil
	l.mu.Unlock()
	close(l.quit)
	l.mux.unregister(l)
	for _, in := range ready {
		drop(in)
	}
	l.t.clearListener(l)
	return l.mux.release()
}

// admit validates an authenticated connection, then queues it for Accept or passes it to
// Config.Divert.
func (l *listener) admit(nc net.Conn, h wire.Hello) (wire.HelloStatus, error) {
	in := incomingConn{nc, transport.Peer{Rank: int(h.From), Lane: int(h.Lane)}}
	if int(h.WorldSize) != l.t.id.WorldSize {
		return wire.WrongWorldSize, nil
	}
	if l.t.cfg.CheckPeer != nil {
		if err := l.t.cfg.CheckPeer(nc, in.peer); err != nil {
			return 0, err
		}
	}
	if in.peer.Lane >= FirstDivertedLane {
		if !l.claim(in.peer) {
			return wire.Duplicate, nil
		}
		if l.t.cfg.Divert == nil || !l.t.cfg.Divert(nc, in.peer) {
			l.unclaim(in.peer)
			return 0, fmt.Errorf("%w: no handler for lane %d", transport.ErrInvalid, in.peer.Lane)
		}
		return wire.Accepted, nil
	}
	return l.enqueue(in), nil
}

// AcceptDiverted completes the handshake of a connection that was passed to Config.Divert.
func AcceptDiverted(nc net.Conn) { nc.Write([]byte{byte(wire.Accepted)}) }

// enqueue queues a connection for Accept.
func (l *listener) enqueue(in incomingConn) wire.HelloStatus {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return wire.ListenerClosed
	}
	for i, other := range l.ready {
		if other.peer == in.peer { // the dialer is retrying, so the queued connection is stale
			other.Close()
			l.ready[i] = in
			return wire.Accepted
		}
	}
	if l.claimed[in.peer] {
		return wire.Duplicate
	}
	l.claimed[in.peer] = true
	l.ready = append(l.ready, in)
	l.signalReady()
	return wire.Accepted
}

func (l *listener) claim(p transport.Peer) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.claimed[p] {
		return false
	}
	l.claimed[p] = true
	return true
}

func (l *listener) unclaim(p transport.Peer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.claimed, p)
}

// sendHelloStatus replies to the dialer's hello. It returns false if the dialer has disconnected.
func (c *conn) sendHelloStatus(status wire.HelloStatus) bool {
	var b [1]byte
	if _, _, err := unix.Recvfrom(c.fd, b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT); err != unix.EAGAIN {
		return false
	}
	c.tryWrite([]byte{byte(status)})
	return true
}
