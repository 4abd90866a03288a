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

// connect makes the Runner over the first transport that carries messages on each connection that
// is opened early. One may open and then carry none: RoCE behind a switch or a firewall that drops
// it, ports on networks that are not joined, frames too long for the path.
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
			g.cfg.Logger.Warn(fmt.Sprintf("transport %s cannot connect all ranks, falling back to %s", g.links.messages, next.messages), "cause", failure)
		}
		g.setConnectivity(b, next)
	}
}

// tryTransport makes a Runner over the transport of messages. If that fails on any rank, and another
// transport could take its place, down says why, the same on all ranks: the first to fail
// tells the others, who stop trying.
func (g *Group) tryTransport(ctx context.Context, b *bootstrap) (runner *pipeline.Runner, failure *RankError, err error) {
	runner, err = pipeline.New(g.tr, g.connectPeers, g.local, g.pool, g.cfg.pipeline(len(g.links.localRanks(g.cfg.Rank))))
	if err != nil {
		return nil, nil, err
	}
	name, connectCtx := g.links.messages, ctx
	_, fallbackErr := g.links.without(g.members, name, "")
	hasFallback := fallbackErr == nil && name != g.links.memory
	peers := g.initialPeers(hasFallback)
	if len(peers) == 0 || b.probed { // ranks that share memory, or one alone, or whose connections were tried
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
	g.tr.Close() // not before all know: they would take that for the reason
	runner.Drain()
	return nil, failure, errors.Join(err, runner.Close(), g.closeProbeRegion())
}

// probeTimeout is how long a transport may take where another could take its place: longer than it
// needs to find out why nothing comes, if there is time for that and for what follows.
func (g *Group) probeTimeout(ctx context.Context) time.Duration {
	limit := 3 * g.cfg.PeerTimeout / 2
	if end, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(end)/2)
	}
	return limit
}

// agreeOnFailure tells all ranks whether this one has failed, and returns the first failure of any.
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

// connectPeers connects this rank with peers and sees that messages pass.
func (g *Group) connectPeers(ctx context.Context, peers []int) (map[int][]transport.Conn, error) {
	conns, err := g.openConns(ctx, peers)
	if err != nil {
		return nil, err
	}
	return conns, g.probe(ctx, conns)
}

// openConns connects this rank with peers. Of two ranks the lower one dials.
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
		g.awaitPeerError(ctx, publishTimeout/2) // who has not dialed this rank may wait for another to accept
	}
	if ctx.Err() == nil { // the first to fail has ended the other
		err = context.Cause(openCtx)
	}
	return nil, err
}

// connector are connections that are being opened. mu guards what follows it.
type connector struct {
	g       *Group
	mu      sync.Mutex
	conns   map[int][]transport.Conn // by peer, each by lane
	pending []int                    // peers that are not connected
}

// add keeps a connection, and has people told for whom the others wait.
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

// pendingDialers lists the peers of lower ranks that have not dialed this one.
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
					return g.rankError(peer, g.stage(), fmt.Errorf("%w: no response from rank %d: %w", context.Cause(ctx), peer, err))
				}
				return fmt.Errorf("connect to rank %d (%s): %w", peer, g.members[peer].label(), err) // which says where that is
			}
			cn.add(peer, lane, conn)
		}
	}
	return nil
}

// acceptAll waits for the connections from lower ranks. Those of ranks that are ahead, in a later
// collective, stay for that.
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

// probeSize is the length in bytes of the first message on each connection: as long as the
// longest frames of RDMA networks, which a path may drop although short ones pass.
const probeSize = 4096

// probe sends a message over every connection, and receives one.
func (g *Group) probe(ctx context.Context, conns map[int][]transport.Conn) (err error) {
	if g.probeRegion, err = g.tr.Register(mem.Bytes(make([]byte, (1+g.cfg.Tuning.Conns*len(conns))*probeSize))); err != nil {
		return err
	}
	outstanding := map[int]int{} // by rank: what has not ended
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
				g.awaitPeerError(ctx, publishTimeout) // they may be silent because others do not connect to them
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
		return err // the memory is in use until the transport is closed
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

// awaitPeerError lets ranks speak first that know better who is late when ctx's time is up: this one has
// waited for some that may themselves have waited for another.
func (g *Group) awaitPeerError(ctx context.Context, timeout time.Duration) {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		select {
		case <-g.aborted:
		case <-time.After(timeout):
		}
	}
}

// attributeTimeout is err, or blames the first of ranks if this one has waited for them until ctx's time
// was up.
func (g *Group) attributeTimeout(ctx context.Context, ranks []int, err error) error {
	if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return err
	}
	return g.rankError(ranks[0], g.stage(), fmt.Errorf("%w: no response from %s", context.Cause(ctx), rankList(ranks)))
}

// initialPeers are those with whom this rank is connected in Join; all others are when a program
// first needs them. Ranks that all share memory need none.
// The neighbours show a network that is down. Where another transport could take the place of
// messages' one, for all or none, Join tries all connections, or those at distances that
// are powers of two where there are too many.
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
