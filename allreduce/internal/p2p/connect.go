package p2p

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/transport"
)

// Of two ranks, the lower one dials their connection. An Engine accepts in the background from its first
// use on, but does not poll unless it has work. To get its attention, a peer rings a doorbell: it dials a
// lane on which nothing is ever sent.
const (
	dataLane    = iota
	connectLane // from a higher rank: "dial me"
	closeLane   // from a rank in Shutdown: "read what I have sent"
)

// doorbellDelay is how long a peer has to act by itself, which saves a handshake.
const doorbellDelay = 5 * time.Millisecond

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
}

// fragmentSize returns the maximum length of a fragment in bytes. It cannot depend on the kind of
// buffer, which the peer does not know, so it shrinks with the group to limit the bounce buffers.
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
func (e *Engine) routeTo(rank int) (*route, error) {
	name := e.cfg.Network.P2PTransport(rank)
	for _, r := range e.routes {
		if r.name == name {
			return r, nil
		}
	}

	tr, listener, err := e.cfg.Network.OpenP2P(e.ctx, name)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(e.ctx, tr.Wake)

	caps := tr.Caps()
	_, local := tr.(transport.SharedMemory)
	r := &route{
		name:         name,
		tr:           tr,
		caps:         caps,
		domain:       e.cfg.Buffers.Attach(tr),
		local:        local,
		depth:        min(depth, caps.QueueDepth),
		fragmentSize: fragmentSize(caps, e.cfg.Size),
	}
	e.routes = append(e.routes, r)
	e.tasks.Go(func() { e.accept(r, listener) })
	return r, nil
}

// openRoutes opens the routes to all peers, so that each of them can connect.
func (e *Engine) openRoutes() error {
	for rank := range e.cfg.Size {
		if rank == e.cfg.Rank {
			continue
		}
		if _, err := e.routeTo(rank); err != nil {
			return err
		}
	}
	return nil
}

// Listen implements [health.MessageEngine].
func (e *Engine) Listen() {
	e.update(func() {
		e.open()
		// Most groups get here without a single message, so this must not abort them. A message that needs
		// the route tries again.
		_ = e.openRoutes()
	})
}

// listenToAll prepares for receives from any source. It leaves connecting to the senders, so that a rank
// has connections only to those that send.
func (e *Engine) listenToAll() {
	if !e.listening {
		e.listening = true
		e.setError(e.openRoutes())
		e.tasks.Go(e.followDepartures)
	}
}

// followDepartures connects to each rank that begins to close the group, which tells whether it has any
// messages left. That matters only once all of them are closing, so one at a time suffices.
func (e *Engine) followDepartures() {
	for rank := range e.cfg.Size {
		if rank == e.cfg.Rank {
			continue
		}
		e.cfg.Health.AwaitClosing(e.ctx, rank)
		e.update(func() { e.connect(e.peer(rank)) })
	}
}

// update calls change with the lock held, on behalf of a task. It does nothing once the group is aborted
// or closed.
func (e *Engine) update(change func()) {
	e.Lock()
	defer e.Unlock()
	if !e.stopped && e.cfg.Health.Err() == nil {
		change()
		e.notify()
	}
}

// connect starts to connect to p in the background, unless that has happened.
func (e *Engine) connect(p *peer) {
	if p.connecting != nil || p.rank == e.cfg.Rank || e.err != nil {
		return
	}

	r, err := e.routeTo(p.rank)
	if err != nil {
		e.setError(err)
		return
	}
	p.route = r
	p.connecting = make(chan struct{})

	e.tasks.Go(func() {
		err := e.establish(p)
		select {
		case <-p.connecting: // the connection will report any failure
		default:
			e.explainAbsence(p, err)
		}
	})
}

// establish waits until p is connected.
func (e *Engine) establish(p *peer) error {
	ctx, cancel := e.cfg.Health.Await(e.ctx, p.rank) // a peer that leaves may never have listened
	defer cancel()

	if e.cfg.Rank < p.rank {
		conn, err := e.dial(ctx, p, dataLane)
		if err == nil {
			e.update(func() { e.adopt(p, conn) })
		}
		return err
	}

	select {
	case <-p.connecting:
		return nil
	case <-time.After(doorbellDelay):
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if err := e.ring(ctx, p, connectLane); err != nil {
		return err
	}

	select {
	case <-p.connecting:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// dial connects to p on lane. If ctx ends, it returns the cause, such as the peer's departure.
func (e *Engine) dial(ctx context.Context, p *peer, lane int) (transport.Conn, error) {
	conn, err := e.cfg.Network.DialP2P(ctx, p.route.tr, transport.Peer{Rank: p.rank, Lane: lane})
	if err != nil && ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return conn, err
}

// ring rings a doorbell of p.
func (e *Engine) ring(ctx context.Context, p *peer, lane int) error {
	conn, err := e.dial(ctx, p, lane)
	if err == nil {
		e.update(func() { e.doorbells = append(e.doorbells, conn) })
	}
	return err
}

// closeDoorbells closes the connections of doorbells, which only the owner of the transports may do.
func (e *Engine) closeDoorbells() {
	for _, conn := range e.doorbells {
		_ = conn.Close() // nothing depends on it
	}
	e.doorbells = nil
}

// accept admits the connections of r until the group is aborted or closed.
func (e *Engine) accept(r *route, listener transport.Listener) {
	for {
		conn, err := listener.Accept(e.ctx)
		if errors.Is(err, transport.ErrClosed) { // whoever has closed the transport reports why
			return
		}
		if err != nil {
			e.update(func() { e.setError(err) })
			return
		}
		e.update(func() { e.setError(e.admit(r, conn)) })
	}
}

// admit acts on a connection that a peer has dialed.
func (e *Engine) admit(r *route, conn transport.Conn) error {
	from := conn.Peer()
	isPeer := from.Rank >= 0 && from.Rank < e.cfg.Size && from.Rank != e.cfg.Rank
	if !isPeer || e.cfg.Network.P2PTransport(from.Rank) != r.name {
		return fmt.Errorf("%w: unexpected connection from rank %d", transport.ErrProtocol, e.cfg.Health.LaunchRank(from.Rank))
	}

	p := e.peer(from.Rank)
	switch {
	case from.Lane == dataLane && from.Rank < e.cfg.Rank && p.conn == nil:
		if p.connecting == nil {
			p.route = r
			p.connecting = make(chan struct{})
		}
		e.adopt(p, conn)

	case from.Lane == connectLane || from.Lane == closeLane:
		e.doorbells = append(e.doorbells, conn)
		p.rang = p.rang || from.Lane == closeLane
		e.connect(p)
		e.activate(p)

	default:
		return fmt.Errorf("%w: unexpected connection from rank %d on lane %d",
			transport.ErrProtocol, e.cfg.Health.LaunchRank(from.Rank), from.Lane)
	}
	return nil
}

// adopt makes conn the connection to p.
func (e *Engine) adopt(p *peer, conn transport.Conn) {
	p.conn = conn
	p.immediate, _ = conn.(transport.ImmediateConn)
	close(p.connecting)

	e.connected = append(e.connected, p)
	e.activate(p)
}

// connectionFailed returns err, an error from a post or a completion for p, if it must abort the group.
// err may be nil.
func (e *Engine) connectionFailed(p *peer, err error) error {
	if !isDisconnect(err) {
		return err
	}

	switch {
	case p.silent: // p has finished, and need not wait for the last packet to it
		e.abandon(p)
		return nil
	case p.activity == 0: // p may have left without ever noticing the connection
		p.broken = true
		e.tasks.Go(func() { e.explainAbsence(p, err) })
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
func (e *Engine) explainAbsence(p *peer, err error) {
	var departure error
	switch {
	case errors.Is(err, errs.ErrPeerLeft):
		departure = err
	case isDisconnect(err):
		departure = e.cfg.Health.ConfirmDeparture(e.ctx, p.rank)
	}

	e.update(func() {
		if departure == nil {
			e.setError(err)
			return
		}
		e.stopSending(p, departure)
		e.abandon(p)
		e.stopReceiving(p)
		e.activate(p)
	})
}
