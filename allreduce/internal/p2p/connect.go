package p2p

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/transport"
)

// Of two ranks, the lower one dials their connection. An Engine accepts connections in the background from its
// first use on, but does not poll unless it has work. A peer that needs an idle rank to act therefore sends it
// a signal on the control channel, in two cases:
//
//   - Rank 5 wants to send to rank 2, which has not dialed. After signalDelay, rank 5 signals it to dial.
//   - Rank 5 is in Shutdown, and rank 2 has not answered its last packet. After signalDelay, rank 5 signals it
//     to read the connection.

// A connector opens the transports and the connections. It waits for peers only in its tasks, which do not hold the
// lock.
type connector struct {
	cfg        *Config
	ops        *opTable
	peers      *peerTable
	departures *departures
	update     func(change func()) // see Engine.update

	ctx        context.Context // done when the group is aborted or closed
	cancel     context.CancelFunc
	tasks      sync.WaitGroup
	routes     []*route
	acceptsAll bool // all routes are open, for receives from any source
}

// signalDelay is how long a rank waits before it signals a peer. The peer often dials or answers by itself
// within that time, which saves the handshake that a signal needs.
const signalDelay = 5 * time.Millisecond

// A route is a transport and the state that its peers share.
type route struct {
	name         string
	tr           transport.Transport
	caps         transport.Caps
	domain       *buffers.Domain
	local        bool // within the host
	depth        int  // the maximum number of outstanding requests per channel
	fragmentSize int
	busy         bool // an active peer has a connection on it

	bundles       bool // a request may carry several packets; see useBundles
	packetBufSize int  // in bytes
	sendBufs      int  // a power of two
	backlog       int  // the bytes of incomplete fragments above which no data packet is added
}

// useBundles adapts r to RDMA. There, data can be sent only after the receiver has posted a receive for it, and
// the receiver can post that receive only after it has read the header. Each header thus costs a round trip. To
// pay it only once, packets that are ready together share one request, a bundle, and their fragments follow in
// the same order.
func (r *route) useBundles() {
	r.bundles = true
	r.sendBufs = 2
	r.packetBufSize = packetBufsSize / (1 + r.sendBufs)
	r.backlog = 128 << 20 // 27 round trips of 100 µs at 400 Gbit/s
}

// fragmentSize returns the maximum length of a fragment in bytes. Both ends must use the same length, and
// neither knows whether the other's buffer needs bounce buffers, each of which holds a fragment. The length
// therefore always shrinks as the group grows, so that the bounce buffers for all peers fit a budget.
func fragmentSize(caps transport.Caps, ranks int) int {
	const budget = 32 << 20
	least, most := 512<<10, maxBurst // shared memory copies fragments of this size only once
	if caps.PinsMemory {
		least, most = 32<<10, 256<<10
	}

	const bouncesPerPeer = 2 * bouncesPerChannel // one channel in each direction
	share := sharePerRank(budget/bouncesPerPeer, ranks)
	return min(max(share, least), most, caps.MaxMessage)
}

// routeTo returns the route to rank, and opens it on first use.
func (c *connector) routeTo(rank int) (*route, error) {
	name := c.cfg.Network.P2PTransport(rank)
	for _, r := range c.routes {
		if r.name == name {
			return r, nil
		}
	}

	tr, listener, err := c.cfg.Network.OpenP2P(c.ctx, name)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(c.ctx, tr.Wake)

	caps := tr.Caps()
	_, local := tr.(extension.SharedMemory)
	r := &route{
		name:          name,
		tr:            tr,
		caps:          caps,
		domain:        c.cfg.Buffers.Attach(tr),
		local:         local,
		depth:         min(depth, caps.QueueDepth),
		fragmentSize:  fragmentSize(caps, c.cfg.Size),
		packetBufSize: maxPacketSize,
		sendBufs:      maxSendBufs,
		backlog:       maxBurst, // with a second burst queued the link stays busy, and more would delay the other packets
	}
	if caps.PinsMemory {
		r.useBundles()
	}
	c.routes = append(c.routes, r)
	c.tasks.Go(func() { c.accept(r, listener) })
	return r, nil
}

// openRoutes opens the routes to all peers, so that each of them can connect.
func (c *connector) openRoutes() error {
	for rank := range c.cfg.Size {
		if rank == c.cfg.Rank {
			continue
		}
		if _, err := c.routeTo(rank); err != nil {
			return err
		}
	}
	return nil
}

// listenToAll prepares for receives from any source. It leaves connecting to the senders, so that a rank
// has connections only to those that send.
func (c *connector) listenToAll() {
	if !c.acceptsAll {
		c.acceptsAll = true
		c.ops.setError(c.openRoutes())
		c.tasks.Go(c.followDepartures)
	}
}

// followDepartures lets a receive from any source fail once no rank can send any more. It connects to each rank
// that begins to close the group, because the end of that connection shows whether the rank has any messages
// left. The receive can fail only after all other ranks are closing, so it is enough to wait for them one at a
// time.
func (c *connector) followDepartures() {
	for rank := range c.cfg.Size {
		if rank == c.cfg.Rank {
			continue
		}
		c.cfg.Health.AwaitClosing(c.ctx, rank)
		c.update(func() { c.connect(c.peers.get(rank)) })
	}
}

// connect starts to connect to p in the background, unless that has happened.
func (c *connector) connect(p *peer) {
	if p.established != nil || p.rank == c.cfg.Rank || c.ops.err != nil {
		return
	}

	r, err := c.routeTo(p.rank)
	if err != nil {
		c.ops.setError(err)
		return
	}
	p.route = r
	p.established = make(chan struct{})

	c.tasks.Go(func() {
		ctx, cancel := c.cfg.Health.Await(c.ctx, p.rank) // a peer that leaves may never have listened
		defer cancel()
		err := c.establish(ctx, p)
		select {
		case <-p.established: // the connection will report any failure
		default:
			c.explainAbsence(p, cmp.Or(context.Cause(ctx), err))
		}
	})
}

// establish waits until p is connected.
func (c *connector) establish(ctx context.Context, p *peer) error {
	if c.cfg.Rank < p.rank {
		conn, err := c.cfg.Network.DialP2P(ctx, p.route.tr, transport.Peer{Rank: p.rank})
		if err == nil {
			c.update(func() { c.peers.adopt(p, conn) })
		}
		return err
	}

	select {
	case <-p.established:
		return nil
	case <-time.After(signalDelay):
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if err := c.cfg.Network.Signal(ctx, p.rank, false); err != nil {
		return err
	}

	select {
	case <-p.established:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// accept admits the connections of r until the group is aborted or closed.
func (c *connector) accept(r *route, listener transport.Listener) {
	for {
		conn, err := listener.Accept(c.ctx)
		if errors.Is(err, transport.ErrClosed) { // whoever has closed the transport reports why
			return
		}
		if errors.Is(err, extension.ErrCannotAccept) {
			c.update(func() {
				if c.expectsDial(r) {
					c.ops.setError(err)
				}
			})
			continue
		}
		if err != nil {
			c.update(func() { c.ops.setError(err) })
			return
		}
		c.update(func() { c.ops.setError(c.admit(r, conn)) })
	}
}

// expectsDial reports whether an operation is waiting for a connection that a peer has yet to dial on r.
func (c *connector) expectsDial(r *route) bool {
	for rank, p := range c.peers.byRank[:c.cfg.Rank] {
		isAwaited := c.peers.matcher.anySource.waiting() > 0
		if p != nil {
			isAwaited = p.awaitsConnection()
		}
		if isAwaited && c.cfg.Network.P2PTransport(rank) == r.name {
			return true
		}
	}
	return false
}

// admit acts on a connection that a peer has dialed.
func (c *connector) admit(r *route, conn transport.Conn) error {
	from := conn.Peer()
	dials := from.Rank >= 0 && from.Rank < c.cfg.Rank && c.cfg.Network.P2PTransport(from.Rank) == r.name
	if !dials || from.Index != 0 || c.peers.get(from.Rank).conn != nil {
		return fmt.Errorf("%w: unexpected connection from rank %d with index %d",
			transport.ErrProtocol, c.cfg.Health.LaunchRank(from.Rank), from.Index)
	}

	p := c.peers.get(from.Rank)
	if p.established == nil {
		p.route = r
		p.established = make(chan struct{})
	}
	c.peers.adopt(p, conn)
	return nil
}

// connectionFailed returns err, an error from a post or a completion for p, if it must abort the group.
// err may be nil.
func (c *connector) connectionFailed(p *peer, err error) error {
	if !isDisconnect(err) {
		return err
	}

	switch {
	case !p.end.peerStillSends(): // p has finished, and need not wait for the last packet to it
		c.departures.noteDisconnect(p)
		return nil
	case p.activity == 0: // p may have left without ever noticing the connection
		p.end.connectionBroke()
		c.tasks.Go(func() { c.explainAbsence(p, err) })
		return nil
	default:
		return err
	}
}

func isDisconnect(err error) bool {
	return err != nil && (errors.Is(err, transport.ErrPeerClosed) || errors.Is(err, transport.ErrPeerLost))
}

// explainAbsence acts on err, with which the connection to p failed before anything had arrived on it. If
// p has left the group, that concerns only the operations that need it. The caller does not hold the lock.
func (c *connector) explainAbsence(p *peer, err error) {
	departure := c.departureError(p, err)
	c.update(func() {
		if departure == nil {
			c.ops.setError(err)
			return
		}
		c.departures.noteAbsence(p, departure)
		c.peers.activate(p)
	})
}

// departureError returns an error that wraps errs.ErrPeerLeft if the connection error err is due to p
// leaving the group. Otherwise it returns nil. It may wait for the store.
func (c *connector) departureError(p *peer, err error) error {
	if errors.Is(err, errs.ErrPeerLeft) {
		return err
	}

	// A rank that leaves during a handshake can cause any kind of error. So if p has announced its departure,
	// report the departure whatever err is. If p has merely vanished, that is only an inference. It explains a
	// disconnect, but must not hide any other error.
	departure := c.cfg.Health.Absence(c.ctx, p.rank)
	if unannounced := errors.Is(departure, transport.ErrPeerLost); unannounced && !isDisconnect(err) {
		return nil
	}
	return departure
}

// signalAll asks the peers that have not answered to read their connections.
func (c *connector) signalAll() {
	for _, p := range c.peers.byRank {
		if p != nil && p.farewell != nil && p.end.peerStillReceives() {
			c.tasks.Go(func() {
				err := c.cfg.Network.Signal(c.ctx, p.rank, true)
				if err != nil && !isDisconnect(err) { // a disconnect also shows on the connection, and is handled there
					c.update(func() { c.ops.setError(err) })
				}
			})
		}
	}
}
