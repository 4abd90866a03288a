//go:build unix

package stream

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// listener queues the connections that a mux routes to one Transport until Accept takes them.
//
// It admits one connection for each pair of a dialing rank and an index. The mux's goroutines call admit, and
// the user calls Accept. A pair has these states:
//
//	unclaimed -- admit --> claimed and in ready -- Accept --> claimed and established
//	    ^                           |
//	    +---- Accept fails ---------+
//
// If a second connection arrives for a pair whose first is still in ready, the dialer is retrying, so the
// second replaces the first. After Accept has taken the first, a second is rejected as a duplicate. Connections
// with indexes from FirstDivertedIndex up go to Config.Divert instead of ready.
type listener struct {
	t        *Transport
	mux      *mux
	addr     string
	quit     chan struct{} // closed with the listener
	readyCh  chan struct{} // capacity 1; signals that ready may be non-empty
	failures chan error    // unbuffered; receives an error every acceptRetryDelay while the mux cannot accept

	mu      sync.Mutex
	closed  bool
	claimed map[transport.Peer]bool
	ready   []incomingConn // oldest first
}

// incomingConn is an authenticated connection whose dialer is waiting for the hello status.
type incomingConn struct {
	net.Conn
	peer         transport.Peer
	needsReceipt bool
}

// reject sends status to the dialer and closes the connection.
func (in incomingConn) reject(status wire.HelloStatus) {
	writeHelloStatus(in.Conn, status)
	in.Close()
}

// AcceptDiverted completes the handshake of a connection that was passed to Config.Divert.
func AcceptDiverted(nc net.Conn) { writeHelloStatus(nc, wire.Accepted) }

// writeHelloStatus replies to the dialer's hello, if the dialer is still there.
func writeHelloStatus(nc net.Conn, status wire.HelloStatus) { nc.Write([]byte{byte(status)}) }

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
	l := &listener{
		t:        t,
		quit:     make(chan struct{}),
		readyCh:  make(chan struct{}, 1),
		failures: make(chan error),
		claimed:  map[transport.Peer]bool{},
	}
	err := attachToMux(ctx, l, socket, open)
	if err != nil {
		return nil, t.OpError("listen", -1, err)
	}

	l.addr, err = addr(l.mux.socket.Addr(), l.mux.socketID)
	if err == nil {
		err = t.setListener(l)
	}
	if err != nil {
		l.Close()
		return nil, t.OpError("listen", -1, err)
	}
	return l, nil
}

func (l *listener) route() route { return route{job: l.t.id.Job, rank: l.t.id.Rank} }

func (l *listener) Addr() string { return l.addr }

func (l *listener) Accept(ctx context.Context) (transport.Conn, error) {
	for {
		in, err := l.awaitIncoming(ctx)
		if err != nil {
			return nil, l.t.OpError("accept", -1, err)
		}

		c, err := l.establish(in)
		if err == nil {
			if err := l.t.addConn(c); err != nil {
				return nil, err // already an OpError, and addConn has closed c
			}
			return c, nil
		}

		// Let the peer dial again. If it merely gave up waiting, that is not the caller's problem.
		l.unclaim(in.peer)
		gaveUp := errors.Is(err, transport.ErrPeerLost) || IsPeerGone(err)
		if !gaveUp {
			return nil, l.t.OpError("accept", in.peer.Rank, err)
		}
	}
}

// awaitIncoming dequeues the oldest connection, waiting for one if necessary.
func (l *listener) awaitIncoming(ctx context.Context) (incomingConn, error) {
	// If accept(2) keeps failing, for example for lack of descriptors, the dialer would wait for as long as this
	// process is alive. This side therefore gives up once the failures have lasted for the peer timeout.
	var firstFailure, lastFailure time.Time

	for {
		if in, ok := l.dequeue(); ok {
			return in, nil
		}
		select {
		case <-l.readyCh:
		case err := <-l.failures:
			if time.Since(lastFailure) > maxFailureGap {
				firstFailure = time.Now()
			}
			lastFailure = time.Now()

			if limit := l.t.id.PeerTimeout; lastFailure.Sub(firstFailure) >= limit {
				return incomingConn{}, fmt.Errorf("%w for %v (check ulimit -n): %w", extension.ErrCannotAccept, limit, err)
			}
		case <-ctx.Done():
			return incomingConn{}, context.Cause(ctx)
		case <-l.quit:
			return incomingConn{}, transport.ErrClosed
		}
	}
}

// establish completes the handshake. It returns ErrPeerLost if the dialer has disconnected.
func (l *listener) establish(in incomingConn) (*conn, error) {
	defer in.Close() // c has a descriptor of its own
	const dialer = false
	c, err := newConn(l.t, in.Conn, in.peer, dialer)
	if err != nil {
		return nil, err
	}
	c.first.owesReceipt = in.needsReceipt

	if connected := c.first.sendHelloStatus(l.t.acceptance(in.Conn)); !connected {
		c.release(nil)
		return nil, transport.ErrPeerLost
	}
	if err := c.openPipe(in.Conn, dialer); err != nil {
		c.release(nil)
		return nil, err
	}
	return c, nil
}

// acceptance returns the status with which this rank accepts nc.
func (t *Transport) acceptance(nc net.Conn) wire.HelloStatus {
	if t.needsReceipt(nc) {
		return wire.AcceptedNeedsReceipt
	}
	return wire.Accepted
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
	l.closed = true // enqueue adds nothing from now on
	queued := l.ready
	l.ready = nil
	l.mu.Unlock()

	close(l.quit)
	l.mux.unregister(l)
	for _, in := range queued {
		drop(in)
	}
	l.t.clearListener(l)
	return l.mux.release()
}

// admit validates an authenticated connection, then queues it for Accept, adds it to an existing one, or
// passes it to Config.Divert. If it returns Accepted, the new owner of nc sends the status. Otherwise the caller
// still owns nc.
func (l *listener) admit(nc net.Conn, hello wire.Hello) (wire.HelloStatus, error) {
	if int(hello.WorldSize) != l.t.id.WorldSize {
		return wire.WrongWorldSize, nil
	}
	peer := transport.Peer{Rank: int(hello.From), Index: int(hello.Index)}
	if err := l.t.checkPeer(nc, peer); err != nil {
		return 0, err
	}

	if hello.Slot > 0 {
		return l.t.acceptSocket(nc, peer, hello), nil
	}
	if peer.Index >= FirstDivertedIndex {
		return l.divert(nc, peer)
	}
	return l.enqueue(incomingConn{Conn: nc, peer: peer, needsReceipt: hello.NeedsReceipt}), nil
}

// divert passes a connection to Config.Divert.
func (l *listener) divert(nc net.Conn, peer transport.Peer) (wire.HelloStatus, error) {
	if first := l.claim(peer); !first {
		return wire.Duplicate, nil
	}

	taken := false
	if l.t.cfg.Divert != nil {
		taken = l.t.cfg.Divert(nc, peer)
	}
	if !taken {
		l.unclaim(peer)
		return 0, fmt.Errorf("%w: no handler for index %d", transport.ErrInvalid, peer.Index)
	}
	return wire.Accepted, nil
}

// enqueue queues a connection for Accept.
func (l *listener) enqueue(in incomingConn) wire.HelloStatus {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.closed {
		return wire.ListenerClosed
	}
	for i, queued := range l.ready {
		if queued.peer == in.peer { // the dialer is retrying, so the queued connection is stale
			queued.Close()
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

// dequeue removes the oldest connection from l.ready, if there is one.
func (l *listener) dequeue() (incomingConn, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if len(l.ready) == 0 {
		return incomingConn{}, false
	}
	in := l.ready[0]
	l.ready = l.ready[1:]
	if len(l.ready) > 0 {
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

// claim marks p as connected. It returns false if p is already marked.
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
