//go:build unix

package stream

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// conn is a connection over one non-blocking socket. It is guarded by t.mu; see beginIO for the exception.
//
//	open --+-- fail -----------> failed ---+-- closeLocked --> closed
//	       +-- failRequests ---> faulted --+
//	       +-------------------------------+
//
//	state    err          fd     reached when
//	open     nil          valid  the handshake completes
//	failed   first error  -1     the peer closes, is lost or violates the protocol
//	faulted  first error  valid  a local buffer is inaccessible, or TLS detects modified data
//	closed   ErrClosed    -1     the user closes the connection or the transport
//
// Only an open connection has queued requests. A faulted one keeps its socket so that the peer does
// not report a lost connection before it learns the real cause. A closed one is no longer in t.conns.
type conn struct {
	t            *Transport
	fd           int
	tls          *tlsSocket // nil unless the connection is encrypted
	peer         transport.Peer
	err          error // sticky error, returned for all later requests
	errQueueFull error // preallocated, so that a full queue costs no allocation
	sends        queue
	recvs        queue
	sent         int // bytes of the oldest send already written, including its header
	written      int // bytes of the latest write that advanceSends has yet to add to sent
	rx           receiver
	unexpected   unexpectedQueue

	pipe      Pipe // nil if the socket carries the messages or is closed
	idlePolls uint // since the pipe last advanced

	inFlight    bool        // from a send until a check has seen all data acknowledged
	acked       uint64      // the latest AckState.Acked
	stall       *stallState // nil unless an acknowledgment is overdue
	probeAddr   string      // the argument for Config.Probe
	undelivered bool        // the connection failed before the peer had acknowledged all data

	hasSent       bool // a send has been posted
	needsFarewell bool // the kernel's count of unacknowledged bytes is unusable
	farewell      farewell
	owesReceipt   bool        // the peer has asked for one in the handshake
	receiptTimer  *time.Timer // nil unless owesReceipt
}

// newConn duplicates nc's descriptor, so the caller must still close nc. The connection uses raw
// system calls because package net costs ten times as much for small messages.
func newConn(t *Transport, nc net.Conn, peer transport.Peer, dialer bool) (*conn, error) {
	socket := nc
	encrypted, _ := nc.(*auth.Conn)
	if encrypted != nil {
		socket = encrypted.NetConn()
	}
	fd, err := dupFD(socket)
	if err != nil {
		return nil, err
	}

	if t.cfg.SetOptions != nil {
		t.cfg.SetOptions(fd, socket, t.id.PeerTimeout)
	}
	if !IsSameHost(socket) {
		t.remote.Store(true)
	}

	c := &conn{
		t:            t,
		fd:           fd,
		peer:         peer,
		errQueueFull: t.OpError("post", peer.Rank, transport.ErrQueueFull),
	}
	if t.cfg.Probe != nil {
		c.probeAddr = probeAddr(socket, dialer)
	}
	if encrypted != nil {
		c.tls = newTLSSocket(fd, encrypted)
	}
	return c, nil
}

// dupFD duplicates the socket descriptor of nc. The caller must close the result.
func dupFD(nc net.Conn) (fd int, err error) {
	err = withFD(nc, func(original int) (err error) {
		fd, err = unix.FcntlInt(uintptr(original), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("duplicate file descriptor (check ulimit -n): %w", err)
		}
		return nil
	})
	return fd, err
}

// withFD calls use with the socket descriptor of nc.
func withFD(nc net.Conn, use func(fd int) error) error {
	if encrypted, ok := nc.(*auth.Conn); ok {
		nc = encrypted.NetConn()
	}
	socket, ok := nc.(syscall.Conn)
	if !ok {
		return fmt.Errorf("%w: %T is not a socket", transport.ErrInvalid, nc)
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}

	var useErr error
	err = raw.Control(func(fd uintptr) { useErr = use(int(fd)) })
	return errors.Join(err, useErr)
}

// openPipe calls Config.OpenPipe, if it is set.
func (c *conn) openPipe(nc net.Conn, dialer bool) error {
	if c.t.cfg.OpenPipe == nil {
		return nil
	}
	var err error
	c.pipe, err = c.t.cfg.OpenPipe(nc, c.fd, dialer)
	return err
}

// busy reports whether c has an incomplete request.
func (c *conn) busy() bool { return c.sends.Len()+c.recvs.Len() > 0 }

// released reports whether the socket has been closed.
func (c *conn) released() bool { return c.fd < 0 }

func (c *conn) Peer() transport.Peer { return c.peer }

func (c *conn) PostSend(r transport.Request) error { return c.post(&c.sends, "send", r) }

func (c *conn) PostRecv(r transport.Request) error { return c.post(&c.recvs, "recv", r) }

// post appends r to q, which is c.sends or c.recvs. It performs no I/O, so that the requests that
// are posted together share system calls.
func (c *conn) post(q *queue, op string, r transport.Request) error {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()

	// A graceful close does not take back the messages that preceded it.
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

	if q == &c.sends && c.pipe == nil {
		c.hasSent = true
		c.inFlight = true
	}
	q.add(&r, region)
	return nil
}

// complete removes the i-th oldest request from q and queues its completion.
func (c *conn) complete(q *queue, i int, done transport.Completion) {
	done.ID = q.remove(i)
	done.Peer = c.peer

	c.t.budget.earn(done.N)
	c.t.done.Add(done)
}

// fail closes the socket and completes all outstanding requests with the connection's first error.
func (c *conn) fail(op string, err error) {
	c.awaitIO()
	if errors.Is(err, transport.ErrPeerClosed) {
		c.farewell.confirmed = true
	}
	c.undelivered = c.undelivered || c.mayBeUnacknowledged()
	c.failRequests(op, err)
	c.release(err)
}

// failMemoryFault fails the connection after EFAULT on a local buffer. The socket stays open until
// Close so that the peer can learn the real cause before it sees a lost connection.
func (c *conn) failMemoryFault(op string) { c.failRequests(op, transport.ErrFault) }

// failRequests is like fail, but leaves the socket and the pipe open.
func (c *conn) failRequests(op string, err error) {
	// The completions return the buffers to the user.
	c.awaitIO()
	if c.pipe != nil {
		c.pipe.CancelSend()
	}
	if c.err == nil {
		c.err = c.t.OpError(op, c.peer.Rank, err)
	}

	for c.sends.Len() > 0 {
		c.complete(&c.sends, 0, transport.Completion{Err: c.err})
	}
	for c.recvs.Len() > 0 {
		c.complete(&c.recvs, 0, transport.Completion{Err: c.err})
	}
}

// release closes the pipe, passing it cause, and the socket.
func (c *conn) release(cause error) {
	c.awaitIO()
	if c.pipe != nil {
		c.pipe.Close(cause)
		c.pipe = nil
	}
	if c.receiptTimer != nil {
		c.receiptTimer.Stop()
	}
	c.endStall()
	if c.released() {
		return
	}

	if c.t.cfg.BeforeClose != nil {
		c.t.cfg.BeforeClose(c.fd)
	}
	unix.Close(c.fd)
	c.fd = -1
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

// closeLocked closes the connection and removes it from the transport. It sends a Bye frame if the
// stream is at a frame boundary and the socket buffer has space; otherwise the peer sees
// ErrPeerLost. The caller must hold t.mu.
func (c *conn) closeLocked() {
	open := !c.released() && c.err == nil
	if open && c.pipe == nil { // a pipe tells the peer by itself, in release
		c.sendControlFrame(wire.Bye)
		c.drainInput()
	}

	c.err = nil // lets ErrClosed replace an earlier error
	c.fail("close", transport.ErrClosed)
	c.discardUnexpected()

	// The connection is absent if the transport closed during its handshake.
	if i := slices.Index(c.t.conns, c); i >= 0 {
		c.t.conns = slices.Delete(c.t.conns, i, i+1)
	}
}

// drainInput shuts down the write side and discards unread input. Closing a socket with unread
// input would reset the connection and drop data that has not been delivered yet.
func (c *conn) drainInput() {
	const maxReads = 1 << 12 // more than a socket buffer holds

	unix.Shutdown(c.fd, unix.SHUT_WR)
	_, _ = c.discardInput(maxReads, c.readRaw) // the socket is closed next in any case
}

// sendControlFrame makes a best-effort attempt to send a frame without payload. It does nothing
// while a data frame is partially written. The caller must fail the connection next.
func (c *conn) sendControlFrame(kind wire.FrameKind) {
	c.awaitIO()
	if c.released() || !c.atFrameBoundary() {
		return
	}

	var header [wire.FrameSize]byte
	wire.Frame{Kind: kind, Job: c.t.id.Job}.Put(header[:])
	c.tryWrite(header[:])
}

// atFrameBoundary reports whether a new frame may be written.
func (c *conn) atFrameBoundary() bool {
	unsentRecords := c.tls != nil && c.tls.sealed > 0
	return c.sent == 0 && !unsentRecords && c.farewell.written == 0
}

// sendHelloStatus replies to the dialer's hello. It returns false if the dialer has disconnected.
func (c *conn) sendHelloStatus(status wire.HelloStatus) bool {
	// A dialer that is still waiting sends nothing, so the socket has neither data nor EOF.
	var b [1]byte
	_, _, err := unix.Recvfrom(c.fd, b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
	if err != unix.EAGAIN {
		return false
	}

	c.tryWrite([]byte{byte(status)})
	return true
}

// tryWrite makes one attempt to write a few bytes, and returns how many it has written.
func (c *conn) tryWrite(b []byte) int {
	if c.tls == nil {
		n, _ := writePlain(c.fd, b)
		return n
	}

	var v vector
	v.add(b)
	n, _ := c.tls.write(&v)
	return n
}
