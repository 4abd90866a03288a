package allreduce

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/transport"
)

// connect creates the runner on the first transport whose initial connections all pass a probe. A
// transport can open and still deliver nothing, for example if a firewall drops RoCE traffic, the
// ports are on separate fabrics or the MTU is too large for the path.
func (g *Group) connect(ctx context.Context, b *bootstrap) error {
	for {
		runner, failure, err := g.tryTransport(ctx, b)
		if err != nil {
			return err
		}
		if failure == nil {
			g.runner.Store(runner)
			return nil
		}
		next, err := g.links.without(g.members, g.links.messages, failure.Error())
		if err != nil {
			return err
		}
		if g.cfg.Rank == 0 {
			g.cfg.Logger.Warn(fmt.Sprintf("transport %s cannot connect all ranks, falling back to %s",
				g.links.messages, next.messages), "cause", failure)
		}
		g.setConnectivity(b, next)
	}
}

// tryTransport creates a runner on the current message transport and probes it. If the probe fails
// on any rank and a fallback exists, all ranks return the same failure. The first rank to fail
// writes it to the store, which cancels the other ranks' probes.
func (g *Group) tryTransport(ctx context.Context, b *bootstrap) (runner *pipeline.Runner, failure *RankError, err error) {
	runner, err = pipeline.New(g.tr, g.connectPeers, g.local, g.pool, g.cfg.pipeline(len(g.links.localRanks(g.cfg.Rank))))
	if err != nil {
		return nil, nil, err
	}
	name, connectCtx := g.links.messages, ctx
	_, fallbackErr := g.links.without(g.members, name, "")
	hasFallback := fallbackErr == nil && name != g.links.memory
	peers := g.initialPeers(hasFallback)
	if len(peers) == 0 || b.probed {
		return runner, nil, nil
	}
	key := fmt.Sprintf("down/%x/%s", g.id, name)
	if hasFallback {
		limit := g.probeTimeout(ctx)
		probeCtx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("%w after %v", ErrTimeout, limit))
		defer cancel()
		g.watchers.Go(func() {
			if _, err := g.world.Store().Get(probeCtx, key); err == nil {
				cancel()
			}
		})
		connectCtx = probeCtx
	}
	err = runner.Connect(connectCtx, peers)
	if hasFallback && (err == nil || ctx.Err() == nil) {
		failure, err = g.agreeOnFailure(ctx, b, key, err)
	}
	if err == nil && failure == nil {
		return runner, nil, nil
	}
	if err != nil {
		err = g.publishError(g.attribute(err))
	}
	g.tr.Close() // only after all ranks know the cause, or they would report the closed connection
	runner.Drain()
	return nil, failure, errors.Join(err, runner.Close(), g.closeProbeRegion())
}

// probeTimeout returns the time limit for probing a transport that has a fallback. It exceeds
// PeerTimeout so that the transport can report its own error, but leaves half of the remaining time
// for the fallback.
func (g *Group) probeTimeout(ctx context.Context) time.Duration {
	limit := 3 * g.cfg.PeerTimeout / 2
	if end, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(end)/2)
	}
	return limit
}

// agreeOnFailure exchanges the ranks' probe results and returns the first failure, or nil.
func (g *Group) agreeOnFailure(ctx context.Context, b *bootstrap, key string, localErr error) (first *RankError, err error) {
	var cause []byte
	if localErr != nil {
		if cause, err = g.world.Store().Put(ctx, key, encodeCause(g.attribute(localErr))); err != nil {
			return nil, err
		}
	}
	all, err := b.allGather(ctx, "connected/"+g.links.messages, cause)
	if err != nil {
		return nil, err
	}
	for _, b := range all {
		if len(b) > 0 {
			return decodeCause(b), nil
		}
	}
	return nil, nil
}

// connectPeers opens and probes connections to peers.
func (g *Group) connectPeers(ctx context.Context, peers []int) (map[int][]transport.Conn, error) {
	conns, err := g.openConns(ctx, peers)
	if err != nil {
		return nil, err
	}
	return conns, g.probe(ctx, conns)
}

// openConns opens connections to peers. In each pair, the lower rank dials.
func (g *Group) openConns(ctx context.Context, peers []int) (map[int][]transport.Conn, error) {
	openCtx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	cn := &connector{g: g, conns: map[int][]transport.Conn{}, pending: slices.Clone(peers)}
	for _, peer := range peers {
		cn.conns[peer] = make([]transport.Conn, g.cfg.Tuning.Conns)
	}
	accepted := make(chan error, 1)
	go func() {
		err := cn.acceptAll(openCtx)
		if err != nil {
			cancel(err)
		}
		accepted <- err
	}()
	err := cn.dialAll(openCtx, peers)
	if err != nil {
		cancel(err)
	}
	acceptErr := <-accepted
	if err == nil && acceptErr == nil {
		return cn.conns, nil
	}
	if err == nil {
		err = acceptErr
		g.awaitPeerError(ctx, publishTimeout/2) // the missing dialer may be blocked on a third rank
	}
	if ctx.Err() == nil { // report the first failure, not the cancellation it caused
		err = context.Cause(openCtx)
	}
	return nil, err
}

// A connector collects the connections of one openConns call.
type connector struct {
	g       *Group
	mu      sync.Mutex               // guards the fields below
	conns   map[int][]transport.Conn // by peer and lane
	pending []int                    // peers with missing lanes
}

// add records a connection and updates the peer named in straggler reports.
func (cn *connector) add(peer, lane int, c transport.Conn) {
	cn.mu.Lock()
	defer cn.mu.Unlock()
	cn.conns[peer][lane] = c
	if !slices.Contains(cn.conns[peer], nil) {
		cn.pending = slices.DeleteFunc(cn.pending, func(p int) bool { return p == peer })
	}
	if r := cn.g.runner.Load(); r != nil && len(cn.pending) > 0 {
		r.SetWaitingFor(cn.pending[0])
	}
}

// pendingDialers returns the lower ranks that have not yet connected.
func (cn *connector) pendingDialers() (ranks []int) {
	cn.mu.Lock()
	defer cn.mu.Unlock()
	for _, p := range cn.pending {
		if p < cn.g.cfg.Rank {
			ranks = append(ranks, p)
		}
	}
	return ranks
}

func (cn *connector) dialAll(ctx context.Context, peers []int) error {
	g := cn.g
	for _, peer := range peers {
		if peer < g.cfg.Rank {
			continue
		}
		addr := g.members[peer].endpoint(g.links.messages).Addr
		for lane := range g.cfg.Tuning.Conns {
			conn, err := g.tr.Dial(ctx, addr, transport.Peer{Rank: peer, Lane: lane})
			if err != nil {
				if errors.Is(ctx.Err(), context.DeadlineExceeded) {
					return g.rankError(peer, g.stage(),
						fmt.Errorf("%w: no response from rank %d: %w", context.Cause(ctx), peer, err))
				}
				// err includes the address.
				return fmt.Errorf("connect to rank %d (%s): %w", peer, g.members[peer].label(), err)
			}
			cn.add(peer, lane, conn)
		}
	}
	return nil
}

// acceptAll accepts the connections from lower ranks. Connections from ranks that are already in a
// later operation are saved in g.accepted.
func (cn *connector) acceptAll(ctx context.Context) error {
	g := cn.g
	for peer := range cn.conns {
		for lane := range g.cfg.Tuning.Conns {
			if c := g.accepted[transport.Peer{Rank: peer, Lane: lane}]; c != nil {
				delete(g.accepted, c.Peer())
				cn.add(peer, lane, c)
			}
		}
	}
	for ranks := cn.pendingDialers(); len(ranks) > 0; ranks = cn.pendingDialers() {
		conn, err := g.listener.Accept(ctx)
		if err != nil {
			return g.attributeTimeout(ctx, ranks, fmt.Errorf("waiting for connections from %s: %w", rankList(ranks), err))
		}
		switch p := conn.Peer(); {
		case p.Lane >= g.cfg.Tuning.Conns || p.Rank > g.cfg.Rank:
			return fmt.Errorf("unexpected connection from rank %d (%s) on lane %d", p.Rank, g.members[p.Rank].label(), p.Lane)
		case slices.Contains(ranks, p.Rank):
			cn.add(p.Rank, p.Lane, conn)
		default:
			g.accepted[p] = conn
		}
	}
	return nil
}

// probeSize is the size in bytes of the first message on a connection. It equals the largest RDMA
// MTU, to detect paths that drop only large frames.
const probeSize = 4096

// probe sends and receives one message on every connection.
func (g *Group) probe(ctx context.Context, conns map[int][]transport.Conn) (err error) {
	if g.probeRegion, err = g.tr.Register(mem.Bytes(make([]byte, (1+g.cfg.Tuning.Conns*len(conns))*probeSize))); err != nil {
		return err
	}
	outstanding := map[int]int{} // number of requests by peer
	recv := transport.Request{Region: g.probeRegion, Len: probeSize}
	send := recv
	for peer, lanes := range conns {
		for _, c := range lanes {
			recv.Off += probeSize
			outstanding[peer] += 2
			err = errors.Join(err, c.PostRecv(recv), c.PostSend(send))
		}
	}
	for done := make([]transport.Completion, 16); len(outstanding) > 0 && err == nil; {
		n, pollErr := g.tr.Poll(done)
		if err = pollErr; n == 0 && err == nil {
			if err = g.tr.Wait(ctx); err != nil {
				g.awaitPeerError(ctx, publishTimeout) // the peers may be blocked on a third rank
				err = g.attributeTimeout(ctx, slices.Sorted(maps.Keys(outstanding)), err)
			}
		}
		for _, c := range done[:n] {
			err = cmp.Or(err, c.Err)
			if outstanding[c.Peer.Rank]--; outstanding[c.Peer.Rank] == 0 {
				delete(outstanding, c.Peer.Rank)
			}
		}
	}
	if err != nil {
		return err // the region stays in use until the transport is closed
	}
	return g.closeProbeRegion()
}

func (g *Group) closeProbeRegion() error {
	if g.probeRegion == nil {
		return nil
	}
	r := g.probeRegion
	g.probeRegion = nil
	return r.Close()
}

// awaitPeerError waits up to timeout for another rank to abort the group, if ctx's deadline has
// passed. This lets a rank that was waiting directly for the straggler report it first.
func (g *Group) awaitPeerError(ctx context.Context, timeout time.Duration) {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		select {
		case <-g.aborted:
		case <-time.After(timeout):
		}
	}
}

// attributeTimeout returns a timeout error that names ranks if ctx's deadline has passed, and err
// otherwise.
func (g *Group) attributeTimeout(ctx context.Context, ranks []int, err error) error {
	if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return err
	}
	return g.rankError(ranks[0], g.stage(), fmt.Errorf("%w: no response from %s", context.Cause(ctx), rankList(ranks)))
}

// initialPeers returns the ranks to connect to during bootstrap. Other connections are opened on
// demand, and none are needed if all ranks share memory.
//
// The two neighbors are enough to detect that the network is down. A fallback is possible only
// during bootstrap, so if one exists, the result includes all peers or, in large groups, those at
// power-of-two distances.
func (g *Group) initialPeers(hasFallback bool) (peers []int) {
	n, self := g.cfg.WorldSize, g.cfg.Rank
	if g.local != nil && len(g.local.Ranks) == n {
		return nil
	}
	for d := 1; d < n && (d == 1 || hasFallback); {
		peers = append(peers, (self+d)%n, (self+n-d)%n)
		if n <= program.MaxMeshRanks {
			d++
		} else {
			d *= 2
		}
	}
	slices.Sort(peers)
	return slices.DeleteFunc(slices.Compact(peers), func(rank int) bool { return rank == self })
}
