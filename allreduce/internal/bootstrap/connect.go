package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// MaxConns is the largest number of connections between two ranks.
const MaxConns = wire.MaxSockets

// A connector opens the connections for collectives on demand, without the store. Of two ranks, the one with
// the lower number dials, and the other accepts. Connections.connsTo gives the number of connections per pair.
//
// All peers dial the same listener, in no particular order. A rank that waits for one peer may therefore
// accept another, and keeps that connection until it is needed.
type connector struct {
	openTransport
	rank          int
	count         func(rank int) int
	firstIndex    int // the first Peer.Index to use, because the transport accepts each only once
	avoided       membership.NetworkSet
	addr          func(rank int) string // on this transport
	setWaitingFor func(rank int)        // for the diagnosis of a blocked collective; set once there is a Runner
	members       []member
	health        *health.Monitor
	probeRegion   transport.MemoryRegion // nil unless a probe is running or has failed
	surveyed      map[int]bool           // the peers whose connections have passed a probe

	reporting sync.Mutex // serializes updateWaitingFor
	mu        sync.Mutex
	conns     map[int][]transport.Conn // by rank and index
}

// newConnector returns a connector for the message transport of cs.
func newConnector(cs *Connections) *connector {
	name := cs.links.messages
	return &connector{
		openTransport: cs.open[name],
		rank:          cs.rank(),
		count:         cs.connsTo,
		avoided:       cs.avoided,
		addr:          func(rank int) string { return cs.members[rank].endpoint(name).Addr },
		setWaitingFor: func(int) {},
		members:       cs.members,
		health:        cs.Health,
		surveyed:      map[int]bool{},
		conns:         map[int][]transport.Conn{},
	}
}

// connect returns the connections to peers, and opens those that are missing. The pipeline calls it when a
// collective first needs a peer. It exchanges a test message on each connection that has not been tested yet.
func (c *connector) connect(ctx context.Context, peers []int) (map[int][]transport.Conn, error) {
	untested := slices.DeleteFunc(slices.Clone(peers), func(peer int) bool { return c.surveyed[peer] })
	if len(untested) == 0 {
		return c.connsOf(peers), nil
	}

	if err := c.openPeers(ctx, untested); err != nil {
		return nil, err
	}
	if err := c.runProbe(ctx, newProbe(c.connsOf(untested))); err != nil {
		return nil, err
	}
	for _, peer := range untested {
		c.surveyed[peer] = true
	}
	return c.connsOf(peers), nil
}

// openPeers opens all connections to peers. After a timeout, it blames those that have not dialed.
func (c *connector) openPeers(ctx context.Context, peers []int) error {
	err := c.openAll(ctx, peers)
	if errors.Is(err, errNoDial) { // the peer may be waiting for a third rank to accept
		unconnected := slices.DeleteFunc(slices.Clone(peers), c.connected)
		return attributeTimeout(ctx, c.health, health.PublishTimeout/2, unconnected, c.acceptAdvice(), err)
	}
	return err
}

// acceptAdvice returns a suffix for the error of a rank that no peer has dialed in time, or "". If this rank is
// behind NAT, the peer may be dialing it in vain. The peer's error would say so, but this rank's deadline can pass first.
func (c *connector) acceptAdvice() string {
	adviser, ok := c.tr.(extension.NATAdviser)
	if !ok {
		return ""
	}
	advice := adviser.AcceptAdvice(c.listener.Addr())
	if advice == "" {
		return ""
	}
	return fmt.Sprintf(" (it may be unable to dial rank %d: %s)", c.health.LaunchRank(c.rank), advice)
}

// maxDials limits the handshakes that a rank runs at once. Each takes several round trips but little CPU time.
const maxDials = 16

// openAll dials the higher ranks among peers while it accepts the lower ones, so that a slow peer
// does not hold up the others. The first failure ends all.
func (c *connector) openAll(ctx context.Context, peers []int) error {
	opening, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	open := func(peer int) error {
		if err := c.open(opening, peer); err != nil {
			cancel(err)
			return err
		}
		c.updateWaitingFor(peers)
		return nil
	}

	var tasks sync.WaitGroup
	var acceptErr error
	tasks.Go(func() {
		for _, peer := range peers {
			if !c.dials(peer) && acceptErr == nil {
				acceptErr = open(peer)
			}
		}
	})

	dialErrs := make([]error, len(peers))
	running := make(chan struct{}, maxDials)
	for i, peer := range peers {
		if !c.dials(peer) {
			continue
		}
		running <- struct{}{}
		if opening.Err() != nil && ctx.Err() == nil { // another connection has failed
			break
		}
		tasks.Go(func() {
			defer func() { <-running }()
			dialErrs[i] = open(peer)
		})
	}
	tasks.Wait()

	err := cmp.Or(append(dialErrs, acceptErr)...)
	if err != nil && ctx.Err() == nil { // err may only be the result of another failure
		return context.Cause(opening)
	}
	return err // if ctx has ended, this error names the peer, unlike the cause of ctx
}

// dials reports whether this rank dials peer, as opposed to accepting it.
func (c *connector) dials(peer int) bool { return peer > c.rank }

// updateWaitingFor reports the first of peers that is not connected yet, if any, as the rank that the
// collective is waiting for.
func (c *connector) updateWaitingFor(peers []int) {
	c.reporting.Lock() // or two goroutines of openAll could leave the older answer
	defer c.reporting.Unlock()

	for _, peer := range peers {
		if !c.connected(peer) {
			c.setWaitingFor(peer)
			return
		}
	}
}

// open returns when all connections to peer are open.
func (c *connector) open(ctx context.Context, peer int) error {
	if peer < c.rank {
		return c.accept(ctx, peer)
	}

	for index := range c.count(peer) {
		conn, err := dialAvoiding(ctx, c.tr, c.addr(peer), transport.Peer{Rank: peer, Index: c.firstIndex + index}, c.avoided)
		if err != nil {
			return c.dialError(ctx, peer, err)
		}
		c.add(conn)
	}
	return nil
}

// dialError describes a failure to dial peer.
func (c *connector) dialError(ctx context.Context, peer int, err error) error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return c.health.Blame(peer, fmt.Errorf("%w: no response from rank %d: %w", context.Cause(ctx), c.health.LaunchRank(peer), err))
	}
	return connectError(c.health, peer, err)
}

// connectError wraps err, the error of a dial to peer.
func connectError(h *health.Monitor, peer int, err error) error {
	// The peer was listening before it published its address, so these mean that it has stopped.
	gone := errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, io.EOF)
	if gone {
		err = fmt.Errorf("%w: %w", transport.ErrPeerLost, err)
	}
	return fmt.Errorf("connect to %v: %w", h.Describe(peer), err)
}

// errNoDial is wrapped by the errors of accept.
var errNoDial = errors.New("waiting for a connection")

// accept waits for peer's connections. Only one goroutine at a time may call it.
func (c *connector) accept(ctx context.Context, peer int) error {
	ctx, cancel := c.health.Await(ctx, peer)
	defer cancel()

	for !c.connected(peer) {
		conn, err := c.listener.Accept(ctx)
		if err != nil {
			return fmt.Errorf("%w from rank %d: %w", errNoDial, c.health.LaunchRank(peer), cmp.Or(context.Cause(ctx), err))
		}
		from := conn.Peer()
		if index := from.Index - c.firstIndex; index < 0 || index >= c.count(from.Rank) || c.dials(from.Rank) {
			return fmt.Errorf("unexpected connection from rank %d with index %d", c.health.LaunchRank(from.Rank), from.Index)
		}
		c.add(conn)
	}
	return nil
}

// add stores a new connection.
func (c *connector) add(conn transport.Conn) {
	c.mu.Lock()
	defer c.mu.Unlock()

	peer := conn.Peer()
	if c.conns[peer.Rank] == nil {
		c.conns[peer.Rank] = make([]transport.Conn, c.count(peer.Rank))
	}
	c.conns[peer.Rank][peer.Index-c.firstIndex] = conn
}

// connected reports whether all connections to peer exist.
func (c *connector) connected(peer int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.conns[peer] != nil && !slices.Contains(c.conns[peer], nil)
}

// connsOf returns the connections that open has established to peers.
func (c *connector) connsOf(peers []int) map[int][]transport.Conn {
	c.mu.Lock()
	defer c.mu.Unlock()

	conns := map[int][]transport.Conn{}
	for _, peer := range peers {
		conns[peer] = c.conns[peer]
	}
	return conns
}

// disconnect closes all connections but leaves the transport open. No Runner may have taken any.
func (c *connector) disconnect() error {
	for _, conns := range c.conns {
		for _, conn := range conns {
			_ = conn.Close() // it may have failed already
		}
	}
	return c.close()
}

// attributeTimeout turns err into an error that blames ranks, the peers that have not responded, if the
// deadline of ctx has passed. Those peers may themselves be waiting for a third rank. It therefore first waits
// for delay, so that a rank that was waiting directly for the straggler can publish its error first. The
// text of the error ends with suffix.
//
// It returns err unchanged if the deadline has not passed, or if a collective is running. A collective has a
// better way to find the straggler; see health.Monitor.Expire.
func attributeTimeout(ctx context.Context, h *health.Monitor, delay time.Duration, ranks []int, suffix string, err error) error {
	if !errors.Is(ctx.Err(), context.DeadlineExceeded) || h.Ops.Running() != 0 {
		return err
	}
	h.AwaitAbort(delay)
	return h.Blame(ranks[0], fmt.Errorf("%w: no response from %s%s", context.Cause(ctx), h.Phrase(ranks), suffix))
}
