package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/internal/control/ranklist"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// A connector opens connections on demand, without the store. Of two ranks, the lower one dials.
type connector struct {
	openTransport
	rank, lanes   int
	addr          func(rank int) string
	setWaitingFor func(rank int)
	members       []member
	health        *health.Monitor
	probeRegion   transport.MemoryRegion

	mu        sync.Mutex
	conns     map[int][]transport.Conn // by rank and lane; includes those of peers that are ahead
	accepting *acceptCall              // nil unless a goroutine is in Accept
}

type acceptCall struct {
	interrupt context.CancelFunc
	done      chan struct{}
}

func newConnector(m *Mesh) *connector {
	name := m.links.messages
	return &connector{
		openTransport: m.open[name], rank: m.rank(), lanes: m.cfg.Conns, members: m.members, health: m.Health,
		addr:          func(rank int) string { return m.members[rank].endpoint(name).Addr },
		setWaitingFor: func(rank int) { m.Runner.SetWaitingFor(rank) },
		conns:         map[int][]transport.Conn{},
	}
}

// connect is the pipeline.Connector for collectives. It verifies that messages arrive.
func (c *connector) connect(ctx context.Context, peers []int) (map[int][]transport.Conn, error) {
	opening, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	openAll := func(dial bool) error {
		for _, peer := range peers {
			if peer > c.rank != dial {
				continue
			}
			if err := c.open(opening, peer); err != nil {
				cancel(err)
				return err
			}
			c.mu.Lock()
			if i := slices.IndexFunc(peers, c.pending); i >= 0 {
				c.setWaitingFor(peers[i])
			}
			c.mu.Unlock()
		}
		return nil
	}
	accepted := make(chan error, 1)
	go func() { accepted <- openAll(false) }()
	if err := cmp.Or(openAll(true), <-accepted); err != nil {
		if ctx.Err() == nil { // the first failure has canceled the other direction
			err = context.Cause(opening)
		}
		if errors.Is(err, errNoDial) { // the peer may be waiting for a third rank to accept
			err = attributeTimeout(ctx, c.health, health.PublishTimeout/2, slices.DeleteFunc(slices.Clone(peers), c.complete), err)
		}
		return nil, err
	}
	conns := c.take(peers)
	return conns, c.probe(ctx, conns)
}

// open returns when all lanes to peer are connected. It may be called concurrently for different peers.
func (c *connector) open(ctx context.Context, peer int) error {
	if peer < c.rank {
		return c.accept(ctx, peer)
	}
	for lane := range c.lanes {
		conn, err := c.tr.Dial(ctx, c.addr(peer), transport.Peer{Rank: peer, Lane: lane})
		switch {
		case err == nil:
			c.mu.Lock()
			c.add(conn)
			c.mu.Unlock()
			continue
		case errors.Is(ctx.Err(), context.DeadlineExceeded):
			return c.health.Blame(peer, fmt.Errorf("%w: no response from rank %d: %w", context.Cause(ctx), peer, err))
		case errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, io.EOF):
			err = fmt.Errorf("%w: %w", transport.ErrPeerLost, err)
		}
		return fmt.Errorf("connect to rank %d (%s): %w", peer, c.members[peer].Label(), err)
	}
	return nil
}

var errNoDial = errors.New("waiting for a connection")

// accept waits for peer's connections. Concurrent calls take turns to accept on behalf of all.
func (c *connector) accept(ctx context.Context, peer int) (err error) {
	ctx, cancel := c.health.Await(ctx, peer)
	defer cancel()
	c.mu.Lock()
	defer c.mu.Unlock()
	for err == nil && c.pending(peer) {
		// A departure counts only after the running Accept has returned, since that may deliver the
		// connection on which the peer sent its last messages.
		err = context.Cause(ctx)
		if call := c.accepting; call != nil {
			c.mu.Unlock()
			stop := context.AfterFunc(ctx, call.interrupt)
			<-call.done
			stop()
			c.mu.Lock()
		} else if err == nil {
			err = c.acceptOne(ctx)
		}
	}
	if c.pending(peer) {
		return fmt.Errorf("%w from rank %d: %w", errNoDial, peer, err)
	}
	return nil
}

// acceptOne accepts a connection from any rank, unless it is interrupted. It releases c.mu meanwhile.
func (c *connector) acceptOne(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c.accepting = &acceptCall{cancel, make(chan struct{})}
	c.mu.Unlock()
	conn, err := c.listener.Accept(ctx)
	c.mu.Lock()
	close(c.accepting.done)
	c.accepting = nil
	switch {
	case err != nil && ctx.Err() != nil:
	case err != nil:
		return err
	case conn.Peer().Lane >= c.lanes || conn.Peer().Rank > c.rank:
		return fmt.Errorf("unexpected connection from rank %d on lane %d", conn.Peer().Rank, conn.Peer().Lane)
	default:
		c.add(conn)
	}
	return nil
}

func (c *connector) add(conn transport.Conn) {
	p := conn.Peer()
	if c.conns[p.Rank] == nil {
		c.conns[p.Rank] = make([]transport.Conn, c.lanes)
	}
	c.conns[p.Rank][p.Lane] = conn
}

func (c *connector) pending(peer int) bool {
	return c.conns[peer] == nil || slices.Contains(c.conns[peer], nil)
}
func (c *connector) complete(peer int) bool { return !c.pending(peer) }

// take hands over the connections that open has established.
func (c *connector) take(peers []int) map[int][]transport.Conn {
	c.mu.Lock()
	defer c.mu.Unlock()
	conns := map[int][]transport.Conn{}
	for _, peer := range peers {
		conns[peer] = c.conns[peer]
		delete(c.conns, peer)
	}
	return conns
}

// attributeTimeout returns err unless ctx's deadline has passed. It then blames ranks, after giving a rank
// that was waiting directly for the straggler time to report it first.
func attributeTimeout(ctx context.Context, h *health.Monitor, delay time.Duration, ranks []int, err error) error {
	if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return err
	}
	h.AwaitAbort(delay)
	return h.Blame(ranks[0], fmt.Errorf("%w: no response from %s", context.Cause(ctx), ranklist.Phrase(ranks)))
}

// probeSize is the size in bytes of the first message on a connection. It equals the largest RDMA
// MTU, to detect paths that drop only large frames.
const probeSize = 4096

// probe sends and receives one message on every connection.
func (c *connector) probe(ctx context.Context, conns map[int][]transport.Conn) (err error) {
	if c.probeRegion, err = c.tr.Register(mem.Bytes(make([]byte, (1+c.lanes*len(conns))*probeSize))); err != nil {
		return err
	}
	outstanding := map[int]int{} // number of requests by peer
	recv := transport.Request{Region: c.probeRegion, Len: probeSize}
	send := recv
	for peer, lanes := range conns {
		for _, conn := range lanes {
			recv.Off += probeSize
			outstanding[peer] += 2
			err = errors.Join(err, conn.PostRecv(recv), conn.PostSend(send))
		}
	}
	for done := make([]transport.Completion, 16); len(outstanding) > 0 && err == nil; {
		n, pollErr := c.tr.Poll(done)
		if err = pollErr; n == 0 && err == nil {
			if err = c.tr.Wait(ctx); err != nil {
				// The peers may be blocked on a third rank.
				err = attributeTimeout(ctx, c.health, health.PublishTimeout, slices.Sorted(maps.Keys(outstanding)), err)
			}
		}
		for _, d := range done[:n] {
			err = cmp.Or(err, d.Err)
			if outstanding[d.Peer.Rank]--; outstanding[d.Peer.Rank] == 0 {
				delete(outstanding, d.Peer.Rank)
			}
		}
	}
	if err != nil {
		return err // the region stays in use until the transport is closed
	}
	return c.closeProbeRegion()
}

func (c *connector) closeProbeRegion() error {
	if c.probeRegion == nil {
		return nil
	}
	r := c.probeRegion
	c.probeRegion = nil
	return r.Close()
}
