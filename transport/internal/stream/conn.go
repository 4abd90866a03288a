//go:build unix

package stream

import (
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// conn is a connection over one non-blocking socket. It is guarded by t.mu.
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
	rx           receiver

	link      Link // nil if the socket carries the messages or is closed
	idlePolls uint // since the link last advanced

	acked      uint64        // last count returned by Config.AckState
	stalled    bool          // an acknowledgment is overdue
	stalledFor time.Duration // running time since the stall was first observed
	reachable  *atomic.Bool  // result of Config.Probe, or nil if not probed
}

// pending is a queued request. hdr is a send's encoded frame header.
type pending struct {
	transport.Request
	region *region
	hdr    [wire.FrameSize]byte
}

func (p *pending) bytes() []byte {
	if p.Len == 0 {
		return nil
	}
	return p.region.m.Bytes()[p.Off : p.Off+p.Len]
}

// queue is a fixed-size FIFO of requests.
type queue struct {
	ring    [queueDepth]pending
	head, n int
}

func (q *queue) at(i int) *pending { return &q.ring[(q.head+i)%queueDepth] }

// newConn duplicates nc's descriptor. The connection uses raw system calls because
// package net costs ten times as much for small messages.
func newConn(t *Transport, nc net.Conn, peer transport.Peer) (*conn, error) {
	encrypted, _ := nc.(*auth.Conn)
	if encrypted != nil {
		nc = encrypted.NetConn()
	}
	fd, err := dupFD(nc)
	if err != nil {
		return nil, err
	}
	if t.cfg.SetOptions != nil {
		t.cfg.SetOptions(fd, nc, t.id.PeerTimeout)
	}
	if !IsSameHost(nc) {
		t.remote.Store(true)
	}
	c := &conn{t: t, fd: fd, peer: peer, errQueueFull: t.OpError("post", peer.Rank, transport.ErrQueueFull)}
	if encrypted != nil {
		c.tls = newTLSSocket(fd, encrypted)
	}
	return c, nil
}

// dupFD duplicates the socket descriptor of nc. The caller must close the result.
func dupFD(nc net.Conn) (int, error) {
	sc, ok := nc.(syscall.Conn)
	if !ok {
		return -1, fmt.Errorf("%w: %T is not a socket", transport.ErrInvalid, nc)
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return -1, err
	}
	fd, dupErr := -1, error(nil)
	if err := raw.Control(func(old uintptr) {
		fd, dupErr = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0)
	}); err != nil {
		return -1, err
	}
	if dupErr != nil {
		return -1, fmt.Errorf("duplicate file descriptor (check ulimit -n): %w", dupErr)
	}
	return fd, nil
}

// openLink calls Config.OpenLink, if it is set.
func (c *conn) openLink(nc net.Conn, dialer bool) (err error) {
	if open := c.t.cfg.OpenLink; open != nil {
		c.link, err = open(nc, c.fd, dialer)
	}
	return err
}

// busy reports whether c has an incomplete request.
func (c *conn) busy() bool { return c.sends.n+c.recvs.n > 0 }

func (c *conn) Peer() transport.Peer { return c.peer }

func (c *conn) PostSend(r transport.Request) error { return c.post(&c.sends, "send", r) }

func (c *conn) PostRecv(r transport.Request) error { return c.post(&c.recvs, "recv", r) }

func (c *conn) post(q *queue, op string, r transport.Request) error {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	if c.err != nil {
		return c.err
	}
	if q.n == queueDepth {
		return c.errQueueFull
	}
	reg := regionOf(r.Region)
	if err := r.Check(wire.MaxPayload, reg != nil && reg.t == c.t && !reg.closed); err != nil {
		return c.t.OpError(op, c.peer.Rank, err)
	}
	p := q.at(q.n)
	p.Request, p.region = r, reg
	if reg != nil {
		reg.inUse++
	}
	if q == &c.sends && c.link == nil {
		wire.Frame{Kind: wire.Data, Job: c.t.id.Job, Seq: r.Seq, Tag: r.Tag, Len: r.Len}.Put(p.hdr[:])
	}
	q.n++
	return nil
}

// RegionWrapper is implemented by memory regions that wrap a region from Transport.Register.
// Requests may use either.
type RegionWrapper interface{ Unwrap() transport.MemoryRegion }

// regionOf returns the region underlying r, or nil if r does not come from this package.
func regionOf(r transport.MemoryRegion) *region {
	if own, ok := r.(*region); ok {
		return own
	}
	if w, ok := r.(RegionWrapper); ok {
		own, _ := w.Unwrap().(*region)
		return own
	}
	return nil
}

// complete removes the oldest request from q and queues its completion.
func (c *conn) complete(q *queue, done transport.Completion) {
	p := q.at(0)
	if p.region != nil {
		p.region.inUse--
	}
	done.ID, done.Peer = p.ID, c.peer
	p.Region, p.region = nil, nil
	q.head = (q.head + 1) % queueDepth
	q.n--
	c.t.budget.earn(done.N)
	c.t.done.Add(done)
}

// fail closes the socket and completes all outstanding requests with the connection's first error.
func (c *conn) fail(op string, err error) {
	c.failRequests(op, err)
	c.release(err)
}

func (c *conn) failRequests(op string, err error) {
	if c.link != nil {
		c.link.CancelSend()
	}
	if c.err == nil {
		c.err = c.t.OpError(op, c.peer.Rank, err)
	}
	for c.sends.n > 0 {
		c.complete(&c.sends, transport.Completion{Err: c.err})
	}
	for c.recvs.n > 0 {
		c.complete(&c.recvs, transport.Completion{Err: c.err})
	}
}

// release closes the link, passing it cause, and the socket.
func (c *conn) release(cause error) {
	if c.link != nil {
		c.link.Close(cause)
		c.link = nil
	}
	if c.fd >= 0 {
		unix.Close(c.fd)
		c.fd = -1
	}
}

// failMemoryFault fails the connection after EFAULT on a local buffer. The socket stays open until
// Close so that the peer can learn the real cause before it sees a lost connection.
func (c *conn) failMemoryFault(op string) { c.failRequests(op, transport.ErrFault) }

func (c *conn) Close() error {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	if !errors.Is(c.err, transport.ErrClosed) {
		c.closeLocked()
	}
	return nil
}

// closeLocked closes the connection and removes it from the transport. It sends a Bye frame if the
// stream is at a frame boundary and the socket buffer has space; otherwise the peer sees
// ErrPeerLost. The caller must hold t.mu.
func (c *conn) closeLocked() {
	if c.fd >= 0 && c.err == nil && c.link == nil {
		c.sendControlFrame(wire.Bye)
		c.drainInput()
	}
	c.err = nil
	c.fail("close", transport.ErrClosed)
	for i, other := range c.t.conns {
		if other == c {
			c.t.conns = append(c.t.conns[:i], c.t.conns[i+1:]...)
			break
		}
	}
}

// drainInput shuts down the write side and discards unread input. Closing a socket with unread
// input would reset the connection and drop data that has not been delivered yet.
func (c *conn) drainInput() {
	unix.Shutdown(c.fd, unix.SHUT_WR)
	var b [4096]byte
	for range 1 << 12 { // bounded, so that a fast sender cannot block Close
		if n, _ := unix.Read(c.fd, b[:]); n <= 0 {
			return
		}
	}
}

// sendControlFrame makes a best-effort attempt to send a frame without payload. It does nothing
// while a data frame is partially written.
func (c *conn) sendControlFrame(kind wire.FrameKind) {
	if c.sent > 0 || c.tls != nil && c.tls.sealed > 0 {
		return
	}
	var b [wire.FrameSize]byte
	wire.Frame{Kind: kind, Job: c.t.id.Job}.Put(b[:])
	c.tryWrite(b[:])
}

// tryWrite makes one attempt to write a few bytes.
func (c *conn) tryWrite(b []byte) {
	if c.tls == nil {
		unix.Write(c.fd, b)
		return
	}
	var v vector
	v.add(b)
	c.tls.write(&v)
}
