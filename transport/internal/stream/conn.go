//go:build unix

package stream

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/fifo"
	"github.com/ringo-ccl/ringo/transport"
)

// conn is a connection. It begins with one socket, and may gain more for large messages. It is guarded by t.mu.
//
//	open --+-- fail -----------> failed ---+-- closeLocked --> closed
//	       +-- failRequests ---> faulted --+
//	       +-------------------------------+
//
//	state    err          sockets  reached when
//	open     nil          open     the handshake completes
//	failed   first error  closed   the peer closes, is lost or violates the protocol
//	faulted  first error  open     a local buffer is inaccessible, or TLS detects modified data
//	closed   ErrClosed    closed   the user closes the connection or the transport
//
// Only an open connection has queued requests. A faulted connection keeps its sockets open, so that the peer
// does not report a lost connection before it learns the real cause. A closed connection is no longer in
// t.conns.
type conn struct {
	t            *Transport
	peer         transport.Peer
	remote       bool  // the peer is on another host
	err          error // sticky error, returned for all later requests
	errQueueFull error // preallocated, so that a full queue costs no allocation
	undelivered  bool  // the connection failed before the peer had acknowledged all data
	peerClosed   bool  // a socket has shown that the peer closes the connection; see explainEnd

	first   *socket
	sockets []*socket // in the order of their addition, so first is first
	growth  growth

	sends      queue
	isSender   bool // c is in t.senders
	recvs      queue
	dispatch   dispatch
	arrivals   arrivals
	unexpected unexpectedQueue

	pipe      Pipe // nil if the sockets carry the messages or are closed
	idlePolls uint // since the pipe last advanced
}

// newConn returns a connection whose first socket is a duplicate of nc. The caller must still close nc.
func newConn(t *Transport, nc net.Conn, peer transport.Peer, dialer bool) (*conn, error) {
	s, err := t.newSocket(nc, dialer)
	if err != nil {
		return nil, err
	}
	s.takeSession(nc)

	c := connOn(s, peer)
	c.growth.dialer = dialer
	c.remote = !IsSameHost(nc)
	if c.remote {
		t.remote.Store(true)
	}
	return c, nil
}

// connOn returns a connection whose first socket is s.
func connOn(s *socket, peer transport.Peer) *conn {
	s.c = &conn{
		t:            s.t,
		peer:         peer,
		errQueueFull: s.t.OpError("post", peer.Rank, transport.ErrQueueFull),
		first:        s,
		sockets:      []*socket{s},
	}
	return s.c
}

// openPipe calls Config.OpenPipe, if it is set.
func (c *conn) openPipe(nc net.Conn, dialer bool) error {
	if c.t.cfg.OpenPipe == nil {
		return nil
	}
	var err error
	c.pipe, err = c.t.cfg.OpenPipe(nc, c.first.fd, dialer)
	return err
}

// busy reports whether c has an incomplete request.
func (c *conn) busy() bool { return c.sends.Len()+c.recvs.Len() > 0 }

// released reports whether the sockets have been closed.
func (c *conn) released() bool { return c.first.fd < 0 }

func (c *conn) Peer() transport.Peer { return c.peer }

func (c *conn) PostSend(r transport.Request) error { return c.post(&c.sends, "send", r) }

func (c *conn) PostRecv(r transport.Request) error { return c.post(&c.recvs, "recv", r) }

// post appends r to q, which is c.sends or c.recvs. It performs no I/O, so that the requests that
// are posted together share system calls.
func (c *conn) post(q *queue, op string, r transport.Request) error {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()

	// After a graceful close by the peer, a receive may still take a message that arrived before the close.
	hasUnexpected := q == &c.recvs && c.unexpected.arrived.Len() > 0
	mayDeliverAfterClose := hasUnexpected && errors.Is(c.err, transport.ErrPeerClosed)
	if c.err != nil && !mayDeliverAfterClose {
		return c.err
	}
	if q.Len() == queueDepth {
		return c.errQueueFull
	}
	region := regionOf(r.Region)
	registered := region != nil && region.t == c.t && !region.closed
	if err := r.Check(wire.MaxPayload, registered); err != nil {
		return c.t.OpError(op, c.peer.Rank, err)
	}

	if hasUnexpected {
		if m := c.unexpected.take(&r); m != nil {
			q.add(&r, region)
			c.deliverUnexpected(m)
			return nil
		}
		if c.err != nil {
			return c.err
		}
	}

	q.add(&r, region)
	if q == &c.sends && c.pipe == nil && !c.isSender {
		c.isSender = true
		c.t.senders = append(c.t.senders, c)
	}
	return nil
}

// complete removes the i-th oldest request from q and queues its completion.
func (c *conn) complete(q *queue, i int, done transport.Completion) {
	done.ID = q.remove(i)
	done.Peer = c.peer

	c.growth.bytes += int64(done.N)
	c.t.bytes += int64(done.N)
	c.t.budget.earn(done.N)
	c.t.done.Add(done)
}

// fail closes the sockets and completes all outstanding requests with the connection's first error.
func (c *conn) fail(op string, err error) {
	c.awaitIO()
	for _, s := range c.sockets {
		if errors.Is(err, transport.ErrPeerClosed) {
			s.farewell.confirmed = true
		}
		c.undelivered = c.undelivered || s.mayBeUnacknowledged()
	}
	c.failRequests(op, err)
	c.release(err)
}

// explainEnd returns the error for a socket that has ended with cause. If the peer has announced a graceful
// close on any socket, that is ErrPeerClosed whatever the cause. The other sockets may well end with a reset
// then, because the peer's kernel resets a socket that is closed with unread data.
func (c *conn) explainEnd(cause error) error {
	if c.peerClosed {
		return transport.ErrPeerClosed
	}
	return fmt.Errorf("%w: %w", transport.ErrPeerLost, cause)
}

// withAddresses adds the IP addresses of all sockets of c to err, if c leads to another host. err says that the
// peer has ended a socket. When one socket stalls, the peer ends them all (see failPeer), so this side cannot
// tell which network has failed. The result therefore names every network in use.
func (c *conn) withAddresses(err error) error {
	if !c.remote {
		return err
	}

	var ends []string
	for _, s := range c.sockets {
		if !slices.Contains(ends, s.ends) {
			ends = append(ends, s.ends)
		}
	}
	return fmt.Errorf("%w (%s)", err, strings.Join(ends, ", and "))
}

// failMemoryFault fails the connection after EFAULT on a local buffer. The sockets stay open until
// Close so that the peer can learn the real cause before it sees a lost connection.
func (c *conn) failMemoryFault(op string) { c.failRequests(op, transport.ErrFault) }

// failRequests is like fail, but leaves the sockets and the pipe open.
func (c *conn) failRequests(op string, err error) {
	// A completion returns its buffer to the user, so first make sure that no worker or peer still uses the
	// buffers.
	c.awaitIO()
	if c.pipe != nil {
		c.pipe.Cancel()
	}
	if c.err == nil {
		c.err = c.t.OpError(op, c.peer.Rank, err)
	}

	c.dropFrames()
	c.arrivals.messages = fifo.Queue[arrival]{}
	for c.sends.Len() > 0 {
		c.complete(&c.sends, 0, transport.Completion{Err: c.err})
	}
	for c.recvs.Len() > 0 {
		c.complete(&c.recvs, 0, transport.Completion{Err: c.err})
	}
}

// release closes the pipe, passing it cause, and the sockets.
func (c *conn) release(cause error) {
	c.awaitIO()
	if c.pipe != nil {
		c.pipe.Close(cause)
		c.pipe = nil
	}

	c.endGrowth()
	for _, s := range c.sockets {
		s.close()
	}
}

func (c *conn) Close() error {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()

	alreadyClosed := errors.Is(c.err, transport.ErrClosed) // by closeLocked or Kill
	if !alreadyClosed {
		c.closeLocked()
	}
	return nil
}

// closeLocked closes the connection and removes it from the transport. It announces the close with a Bye frame
// on each socket that has room and is not in the middle of a frame. If no socket can take a Bye, the peer sees
// ErrPeerLost instead of ErrPeerClosed. The caller must hold t.mu.
func (c *conn) closeLocked() {
	open := !c.released() && c.err == nil
	if open && c.pipe == nil { // a pipe tells the peer by itself, in release
		for _, s := range c.sockets {
			s.sendControlFrame(wire.Bye)
			s.drainInput()
		}
	}

	c.err = nil // lets ErrClosed replace an earlier error
	c.fail("close", transport.ErrClosed)
	c.discardUnexpected()

	// The connection is absent if the transport closed during its handshake.
	c.t.conns = slices.DeleteFunc(c.t.conns, func(other *conn) bool { return other == c })
	c.t.sockets = slices.DeleteFunc(c.t.sockets, func(s *socket) bool { return s.c == c })
}
