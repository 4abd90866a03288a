package stream

import (
	"context"
	"fmt"
	"net"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// listener is one Transport's part of a hub: the connections that are for its rank and wait for Accept.
type listener struct {
	t    *Transport
	h    *hub
	addr string
	quit chan struct{} // closed with the listener
	news chan struct{} // has room for one: ready may not be empty

	mu     sync.Mutex
	closed bool
	seen   map[transport.Peer]bool
	ready  []arrival
}

// arrival is a connection whose dialer waits for the verdict.
type arrival struct {
	net.Conn
	peer transport.Peer
}

// end tells the dialer why it is not accepted.
func (a arrival) end(v wire.HelloStatus) {
	a.Write([]byte{byte(v)})
	a.Close()
}

// Serve accepts connections on a socket that all Transports of this process share whose purpose, token
// and socket, a comparable value, are equal. The first of them opens it, and the last to close its
// listener closes it. addr makes of the socket's address, and of the number that Prove compares, what
// other ranks dial.
func (t *Transport) Serve(ctx context.Context, socket any, open func(context.Context) (net.Listener, error), addr func(net.Addr, uint64) (string, error)) (transport.Listener, error) {
	l := &listener{t: t, quit: make(chan struct{}), news: make(chan struct{}, 1), seen: map[transport.Peer]bool{}}
	err := share(ctx, l, socket, open)
	if err == nil {
		if l.addr, err = addr(l.h.l.Addr(), l.h.number); err == nil {
			err = t.track(l)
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

func (l *listener) place() place { return place{l.t.id.Job, l.t.id.Rank} }

func (l *listener) Addr() string { return l.addr }

func (l *listener) Accept(ctx context.Context) (transport.Conn, error) {
	for {
		if a, ok := l.next(); ok {
			c, err := newConn(l.t, a.Conn, a.peer)
			if err != nil {
				l.forget(a.peer)
				return nil, l.t.OpError("accept", a.peer.Rank, err)
			}
			if c.answer(wire.Accepted) {
				return c, l.t.add(c)
			}
			c.abandon()
			l.forget(a.peer)
			continue
		}
		select {
		case <-l.news:
		case <-ctx.Done():
			return nil, l.t.OpError("accept", -1, context.Cause(ctx))
		case <-l.quit:
			return nil, l.t.OpError("accept", -1, transport.ErrClosed)
		}
	}
}

// next takes the connection that came first.
func (l *listener) next() (a arrival, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.ready) == 0 {
		return a, false
	}
	a = l.ready[0]
	if l.ready = l.ready[1:]; len(l.ready) > 0 {
		l.tell() // another Accept may wait
	}
	return a, true
}

func (l *listener) tell() {
	select {
	case l.news <- struct{}{}:
	default:
	}
}

// Close takes no more connections. Those that nobody has accepted are told so.
func (l *listener) Close() error { return l.end(func(a arrival) { a.end(wire.ListenerClosed) }) }

// end closes the listener, and with drop the connections that nobody has accepted.
func (l *listener) end(drop func(arrival)) error {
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
	l.h.leave(l)
	for _, a := range ready {
		drop(a)
	}
	l.t.untrack(l)
	return l.h.release()
}

// take judges a connection that has proved itself, and keeps it for Accept.
func (l *listener) take(nc net.Conn, h wire.Hello) (wire.HelloStatus, error) {
	a := arrival{nc, transport.Peer{Rank: int(h.From), Lane: int(h.Lane)}}
	if int(h.WorldSize) != l.t.id.Ranks {
		return wire.WrongWorldSize, nil
	}
	if l.t.cfg.Vet != nil {
		if err := l.t.cfg.Vet(nc, a.peer); err != nil {
			return 0, err
		}
	}
	if a.peer.Lane >= DivertFrom {
		if !l.claim(a.peer) {
			return wire.Duplicate, nil
		}
		if l.t.cfg.Divert == nil || !l.t.cfg.Divert(nc, a.peer) {
			l.forget(a.peer)
			return 0, fmt.Errorf("%w: nobody wants lane %d", transport.ErrInvalid, a.peer.Lane)
		}
		return wire.Accepted, nil
	}
	return l.keep(a), nil
}

// Accept tells the dialer of a diverted connection that it is wanted.
func Accept(nc net.Conn) { nc.Write([]byte{byte(wire.Accepted)}) }

// keep has a wait for Accept.
func (l *listener) keep(a arrival) wire.HelloStatus {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return wire.ListenerClosed
	}
	for i, have := range l.ready {
		if have.peer == a.peer { // its dialer has given it up, for it dials again
			have.Close()
			l.ready[i] = a
			return wire.Accepted
		}
	}
	if l.seen[a.peer] {
		return wire.Duplicate
	}
	l.seen[a.peer] = true
	l.ready = append(l.ready, a)
	l.tell()
	return wire.Accepted
}

func (l *listener) claim(p transport.Peer) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.seen[p] {
		return false
	}
	l.seen[p] = true
	return true
}

func (l *listener) forget(p transport.Peer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.seen, p)
}

// answer tells the dialer that it is accepted, unless it has given up.
func (c *conn) answer(v wire.HelloStatus) bool {
	var b [1]byte
	if _, _, err := unix.Recvfrom(c.fd, b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT); err != unix.EAGAIN {
		return false
	}
	unix.Write(c.fd, []byte{byte(v)})
	return true
}
