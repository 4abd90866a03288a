//go:build unix

package stream

// This file adds sockets to a connection. The side that has dialed the connection also dials the added sockets,
// so they need no other route or firewall rule. If the other side wants more sockets, it asks for them in the
// headers of its messages (wire.Frame.Sockets).
//
//	dialer                                     other side
//	dialSocket  ---- hello with a slot ----->  acceptSocket
//	            <--- hello status -----------
//	attach      ---- confirmation ---------->  attach
//
// Either side may send on a socket as soon as it has attached it. By then, the other side has already taken
// every step that could fail locally, such as getting a descriptor, so only the network can still lose the
// data. A socket stays open until the connection ends.

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// A SocketDialer returns an authenticated connection to the same peer as an earlier one, for the given slot from 1 up.
type SocketDialer func(ctx context.Context, slot int) (net.Conn, error)

const (
	// maxAddedSockets limits the sockets that a Transport adds to its connections by itself. Each costs a descriptor
	// and, with TLS, about 200 KiB of buffers.
	maxAddedSockets = 256
	// Once a Transport has added half of maxAddedSockets, only heavy connections get more. A connection is heavy
	// if it has carried at least 1/heavyShare of the Transport's bytes, as those of a ring do.
	heavyShare = 8
	// redialDelay is the pause after a socket could not be added.
	redialDelay = 10 * time.Second
)

// addedSockets counts the added sockets of all Transports.
var addedSockets atomic.Int64

// descriptorLimit returns the number of descriptors that the process may have.
var descriptorLimit = sync.OnceValue(func() int {
	limit := unix.Rlimit{Cur: 1024}
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) // on error, the usual limit stays
	return int(min(limit.Cur, math.MaxInt32))
})

// errFewDescriptors concerns all Transports of the process, so only the first of them warns of it.
var (
	errFewDescriptors   = errors.New("too few file descriptors are left; raise ulimit -n")
	warnedOfDescriptors atomic.Bool
)

// hasSpareDescriptors reports whether the process can afford another added socket. Less than half of its
// descriptor limit must be in use, and added sockets, including those that are about to open, must take less
// than a quarter. The program and later groups need the rest. fd is any open descriptor. Duplicating it yields
// the lowest free number, which serves as an estimate of the descriptors in use.
func hasSpareDescriptors(fd int) bool {
	lowestFree, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return false
	}
	unix.Close(lowestFree)

	limit := descriptorLimit()
	return lowestFree < limit/2 && int(addedSockets.Load()) < limit/4
}

// growth holds the state of the sockets that are being added to a connection.
type growth struct {
	dialer   bool         // this side has dialed the connection
	dial     SocketDialer // nil on the other side
	redialAt time.Duration

	reserved    uint32 // bit i is set if slot i, other than 0, has a socket or is about to get one
	unconfirmed int    // sockets that this side has accepted but not attached; the dialer may be using them
	bytes       int64  // of all completed requests

	// ctx is canceled when the connection ends, which interrupts the handshakes. It is nil before the first
	// handshake.
	ctx    context.Context
	cancel context.CancelFunc
}

// SetSockets fixes the number of sockets that large messages use, from 1 to wire.MaxSockets. No request may have been
// posted.
func (t *Transport) SetSockets(n int) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.fixedSockets = n
}

// SocketsInUse returns the largest number of sockets on which a connection sends large messages, and at least 1. It is
// safe for concurrent use.
func (t *Transport) SocketsInUse() int {
	t.mu.Lock()
	defer t.mu.Unlock()

	most := 1
	for _, c := range t.conns {
		if b := c.dispatch.balancer; b != nil {
			most = max(most, b.InUse())
		}
	}
	return most
}

// socketRange returns the least and the largest number of sockets that large messages may use.
func (c *conn) socketRange() (least, most int) {
	t := c.t
	switch {
	case t.cfg.Backlog == nil:
		return 1, 1
	case t.fixedSockets > 0:
		return t.fixedSockets, t.fixedSockets
	case c.remote:
		return min(max(t.cfg.Networks, 1), wire.MaxSockets), wire.MaxSockets
	default: // within a host, only more CPUs can gain anything
		return 1, min(1+t.workers.limit, wire.MaxSockets)
	}
}

// missing returns the bits of the slots below n that are not reserved.
func (g *growth) missing(n int) uint32 { return (1<<n - 2) &^ g.reserved }

// socketsToAskFor returns the value of wire.Frame.Sockets: the number of sockets that this side wants, if some
// are missing and it cannot dial them itself, and otherwise 0.
func (c *conn) socketsToAskFor() int {
	b := c.dispatch.balancer
	if b == nil || c.growth.dialer || c.growth.missing(b.Wanted()) == 0 {
		return 0
	}
	return b.Wanted()
}

// openSockets starts to fill the first n slots, if this side is the dialer. n is at least 1.
func (c *conn) openSockets(n int) {
	g := &c.growth
	missing := g.missing(n)
	if missing == 0 || g.dial == nil || c.t.now() < g.redialAt {
		return
	}

	for slot := range n {
		if missing&(1<<slot) == 0 {
			continue
		}
		if err := c.reserveSlot(slot); err != nil {
			c.noteSocketFailure(err)
			return
		}
		c.t.handshakes.Go(func() { c.dialSocket(slot) })
	}
}

// reserveSlot claims a free slot and a descriptor for a handshake, which the caller must start in t.handshakes.
func (c *conn) reserveSlot(slot int) error {
	t := c.t
	g := &c.growth
	if t.closed || c.err != nil {
		return transport.ErrClosed
	}

	limit := maxAddedSockets
	if isHeavy := g.bytes >= t.bytes/heavyShare; !isHeavy {
		limit /= 2
	}
	automatic := t.fixedSockets == 0
	switch {
	case automatic && t.addedSockets >= limit:
		return errNoMoreSockets
	case automatic && !hasSpareDescriptors(c.first.fd):
		return errFewDescriptors
	}

	if g.ctx == nil {
		g.ctx, g.cancel = context.WithCancel(context.Background())
	}
	g.reserved |= 1 << slot
	t.addedSockets++
	addedSockets.Add(1)
	return nil
}

// errNoMoreSockets means that one of the two ranks has reached its limit on added sockets, or that the
// accepting rank still has the slot reserved for an earlier handshake that has failed.
var errNoMoreSockets = errors.New("no further socket is available")

// freeSlot undoes reserveSlot, unless that has happened.
func (c *conn) freeSlot(slot int) {
	g := &c.growth
	if g.reserved&(1<<slot) == 0 {
		return
	}

	g.reserved &^= 1 << slot
	c.t.addedSockets--
	addedSockets.Add(-1)
}

// endGrowth interrupts the handshakes and frees all slots, because the sockets are being closed.
func (c *conn) endGrowth() {
	if c.growth.cancel == nil {
		return
	}

	c.growth.cancel()
	for slot := range wire.MaxSockets {
		c.freeSlot(slot)
	}
}

// dialSocket fills a reserved slot, or frees it.
func (c *conn) dialSocket(slot int) {
	s, err := c.connectSocket(slot)

	c.t.mu.Lock()
	defer c.t.mu.Unlock()

	if err == nil {
		err = c.confirm(s)
	}
	if err != nil {
		c.freeSlot(slot)
		c.noteSocketFailure(err)
	}
}

// connectSocket performs the dialer's part of the handshake, up to the confirmation. The caller must not hold t.mu.
func (c *conn) connectSocket(slot int) (*socket, error) {
	ctx := c.growth.ctx
	nc, err := c.growth.dial(ctx, slot)
	if err != nil {
		return nil, err
	}
	status, err := c.t.exchangeHello(ctx, nc, c.peer, slot)
	if err != nil {
		return nil, err
	}
	defer nc.Close() // s has a descriptor of its own

	const dialer = true
	s, err := c.t.newSocket(nc, dialer)
	if err != nil {
		return nil, err
	}
	s.takeSession(nc)
	s.slot = slot
	s.owesReceipt = status == wire.AcceptedNeedsReceipt
	return s, nil
}

// confirm ends the dialer's handshake and attaches s. On error, it closes s.
func (c *conn) confirm(s *socket) error {
	if c.err != nil {
		s.close()
		return transport.ErrClosed
	}
	if n := s.tryWrite([]byte{byte(wire.Accepted)}); n == 0 {
		s.close()
		return transport.ErrPeerClosed
	}

	c.attach(s)
	return nil
}

// noteSocketFailure postpones the next attempt to add a socket. The connection goes on with those that it has, so the
// failure is only logged, once per Transport.
func (c *conn) noteSocketFailure(err error) {
	t := c.t
	c.growth.redialAt = t.now() + redialDelay

	level := slog.LevelWarn
	routine := c.err != nil || t.closed || t.flushing || isAny(err, errNoMoreSockets, transport.ErrPeerClosed) || hasExited(err)
	repeated := t.warnedOfSockets || (errors.Is(err, errFewDescriptors) && warnedOfDescriptors.Swap(true))
	if routine || repeated {
		level = slog.LevelDebug
	} else {
		t.warnedOfSockets = true
	}

	// Other messages name ranks by their launch ranks, which a transport does not know.
	message := fmt.Sprintf("%s: cannot open a further connection to rank %d of this group, so large transfers may be slower",
		t.cfg.Name, c.peer.Rank)
	t.log.Log(context.Background(), level, message, "cause", err)
}

// acceptSocket starts the other side's part of the handshake for a socket that joins the connection from peer. If it
// returns Accepted, it has taken ownership of nc and sends the status itself.
func (t *Transport) acceptSocket(nc net.Conn, peer transport.Peer, hello wire.Hello) wire.HelloStatus {
	t.mu.Lock()
	defer t.mu.Unlock()

	slot := int(hello.Slot)
	for _, c := range t.conns {
		if c.peer != peer || c.growth.dialer || c.pipe != nil {
			continue
		}
		if isFree := c.growth.reserved&(1<<slot) == 0; !isFree {
			break
		}
		if err := c.reserveSlot(slot); err != nil {
			c.noteSocketFailure(err)
			break
		}

		c.growth.unconfirmed++
		t.handshakes.Go(func() { c.awaitSocket(nc, hello) })
		return wire.Accepted
	}
	return wire.NoMoreSockets
}

// awaitSocket fills the reserved slot that hello names, or frees it.
func (c *conn) awaitSocket(nc net.Conn, hello wire.Hello) {
	s, err := c.answerHello(nc, hello)

	c.t.mu.Lock()
	defer c.t.mu.Unlock()

	c.growth.unconfirmed--
	if err == nil && c.err == nil {
		c.attach(s)
		return
	}

	if err == nil {
		s.close()
	} else {
		c.noteSocketFailure(err)
	}
	c.freeSlot(int(hello.Slot))
	c.t.wakeOwner() // see inputHasEnded
}

// answerHello sends the hello status and waits for the confirmation. It closes nc. The caller must not hold t.mu.
func (c *conn) answerHello(nc net.Conn, hello wire.Hello) (*socket, error) {
	defer nc.Close() // s has a descriptor of its own

	const dialer = false
	s, err := c.t.newSocket(nc, dialer)
	if err != nil {
		writeHelloStatus(nc, wire.NoMoreSockets)
		return nil, err
	}

	err = withContext(c.growth.ctx, nc, func() error {
		writeHelloStatus(nc, c.t.acceptance(nc))
		return readFull(nc, make([]byte, 1))
	})
	if err != nil {
		s.close()
		return nil, err
	}

	s.takeSession(nc)
	s.slot = int(hello.Slot)
	s.owesReceipt = hello.NeedsReceipt
	return s, nil
}

// attach makes s a socket of c, which must be open.
func (c *conn) attach(s *socket) {
	s.c = c
	c.sockets = append(c.sockets, s)
	c.t.addSocket(s)
	if b := c.dispatch.balancer; b != nil {
		b.AddSocket(s.slot)
	}
	c.t.wakeOwner() // its poll set lacks s
}
