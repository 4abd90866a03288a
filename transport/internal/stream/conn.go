package stream

import (
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// conn is one socket. Its Transport's owner owns it.
type conn struct {
	t            *Transport
	fd           int
	peer         transport.Peer
	err          error // why the connection is dead, for every later request
	errQueueFull error // what a post to a full queue answers
	sends        queue
	recvs        queue
	sent         int // bytes of the first send, header included, that the kernel took
	rx           receiver

	acked        uint64       // see Config.Owes
	stalledSince time.Time    // since when the peer is known to acknowledge nothing
	reachable    *atomic.Bool // see Config.Probe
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

// queue is a fixed ring of requests, oldest first.
type queue struct {
	ring    [queueDepth]pending
	head, n int
}

func (q *queue) at(i int) *pending { return &q.ring[(q.head+i)%queueDepth] }

// newConn takes the socket out of nc: from here on it is read and written raw,
// because the net package costs ten times as much at small sizes.
func newConn(t *Transport, nc net.Conn, peer transport.Peer) (*conn, error) {
	defer nc.Close()
	fd, err := DupFD(nc)
	if err != nil {
		return nil, err
	}
	if t.cfg.SetOptions != nil {
		t.cfg.SetOptions(fd, nc, t.id.PeerTimeout)
	}
	return &conn{t: t, fd: fd, peer: peer, errQueueFull: t.OpError("post", peer.Rank, transport.ErrQueueFull)}, nil
}

// DupFD duplicates nc's descriptor, which must be a socket's. The caller
// closes it.
func DupFD(nc net.Conn) (int, error) {
	sc, ok := nc.(syscall.Conn)
	if !ok {
		return -1, fmt.Errorf("%w: %T is no socket", transport.ErrInvalid, nc)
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
		return -1, fmt.Errorf("duplicate descriptor (ulimit -n?): %w", dupErr)
	}
	return fd, nil
}

// abandon closes a connection that nobody was given.
func (c *conn) abandon() { unix.Close(c.fd) }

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
	if q == &c.sends {
		wire.Frame{Kind: wire.Data, Job: c.t.id.Job, Seq: r.Seq, Tag: r.Tag, Len: r.Len}.Put(p.hdr[:])
	}
	q.n++
	return nil
}

// RegionWrapper is a region of a transport built on this one that adds to a region of
// its.
type RegionWrapper interface{ Unwrap() transport.MemoryRegion }

// regionOf is the Transport's own region behind r, or nil.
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

// complete removes the oldest request of q and reports it.
func (c *conn) complete(q *queue, done transport.Completion) {
	p := q.at(0)
	if p.region != nil {
		p.region.inUse--
	}
	done.ID, done.Peer = p.ID, c.peer
	p.Region, p.region = nil, nil
	q.head = (q.head + 1) % queueDepth
	q.n--
	c.t.done.Add(done)
}

// fail ends the connection: every outstanding request gets err.
func (c *conn) fail(op string, err error) {
	if c.err == nil {
		c.err = c.t.OpError(op, c.peer.Rank, err)
	}
	for c.sends.n > 0 {
		c.complete(&c.sends, transport.Completion{Err: c.err})
	}
	for c.recvs.n > 0 {
		c.complete(&c.recvs, transport.Completion{Err: c.err})
	}
	if c.fd >= 0 {
		unix.Close(c.fd)
		c.fd = -1
	}
}

// failMemoryFault ends the connection for memory of this rank's that cannot be used. The socket stays open
// until Close, so that the peer, who would take this rank for lost, can hear the reason before.
func (c *conn) failMemoryFault(op string) {
	fd := c.fd
	c.fd = -1
	c.fail(op, transport.ErrFault)
	c.fd = fd
}

func (c *conn) Close() error {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	if !errors.Is(c.err, transport.ErrClosed) {
		c.closeLocked()
	}
	return nil
}

// closeLocked says goodbye, if the stream stands at a frame boundary and the socket
// has room, and closes. A peer that gets no goodbye sees a lost connection.
func (c *conn) closeLocked() {
	if c.fd >= 0 && c.err == nil {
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

// drainInput reads what nobody will receive: a socket that is closed with unread
// bytes takes back what it still had to deliver.
func (c *conn) drainInput() {
	unix.Shutdown(c.fd, unix.SHUT_WR)
	var b [4096]byte
	for range 1 << 12 { // a peer that sends faster than this must not hold up Close
		if n, _ := unix.Read(c.fd, b[:]); n <= 0 {
			return
		}
	}
}

// sendControlFrame sends a frame without payload, best effort, unless the stream stands
// within a frame.
func (c *conn) sendControlFrame(kind wire.FrameKind) {
	if c.sent > 0 {
		return
	}
	var b [wire.FrameSize]byte
	wire.Frame{Kind: kind, Job: c.t.id.Job}.Put(b[:])
	unix.Write(c.fd, b[:])
}

// notifyVerdict answers the dialer's hello. Should the dialer be gone, the first
// request on the connection says so.
func (c *conn) notifyVerdict(v wire.HelloStatus) { unix.Write(c.fd, []byte{byte(v)}) }
