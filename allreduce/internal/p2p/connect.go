package p2p

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/transport"
)

// Of two ranks, the lower one dials their connection. An Engine accepts in the background from its first
// use on, but does not poll unless it has work. To get its attention, a peer sends a signal on the control channel:
// a higher rank to have it dial, and a rank in Shutdown to have it read what that has sent.

// signalDelay is how long a peer has to act by itself, which saves a handshake.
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

// HandleSignal implements [health.MessageEngine].
func (e *Engine) HandleSignal(rank int, closing bool) {
	e.update(func() {
		e.open()
		p := e.peer(rank)
		p.signaled = p.signaled || closing
		e.connect(p)
		e.activate(p)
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
		ctx, cancel := e.cfg.Health.Await(e.ctx, p.rank) // a peer that leaves may never have listened
		defer cancel()
		err := e.establish(ctx, p)
		select {
		case <-p.connecting: // the connection will report any failure
		default:
			e.explainAbsence(p, cmp.Or(context.Cause(ctx), err))
		}
	})
}

// establish waits until p is connected.
func (e *Engine) establish(ctx context.Context, p *peer) error {
	if e.cfg.Rank < p.rank {
		conn, err := e.cfg.Network.DialP2P(ctx, p.route.tr, transport.Peer{Rank: p.rank})
		if err == nil {
			e.update(func() { e.adopt(p, conn) })
		}
		return err
	}

	select {
	case <-p.connecting:
		return nil
	case <-time.After(signalDelay):
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if err := e.cfg.Network.Signal(ctx, p.rank, false); err != nil {
		return err
	}

	select {
	case <-p.connecting:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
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
	dials := from.Rank >= 0 && from.Rank < e.cfg.Rank && e.cfg.Network.P2PTransport(from.Rank) == r.name
	if !dials || from.Lane != 0 || e.peer(from.Rank).conn != nil {
		return fmt.Errorf("%w: unexpected connection from rank %d on lane %d",
			transport.ErrProtocol, e.cfg.Health.LaunchRank(from.Rank), from.Lane)
	}

	p := e.peer(from.Rank)
	if p.connecting == nil {
		p.route = r
		p.connecting = make(chan struct{})
	}
	e.adopt(p, conn)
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
		departure = e.cfg.Health.Absence(e.ctx, p.rank)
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
