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
func (g *Group) connect(ctx context.Context, f *bootstrap) error {
	for {
		runner, down, err := g.tryTransport(ctx, f)
		if err != nil {
			return err
		}
		if down == nil {
			g.runner.Store(runner)
			return nil
		}
		next, err := g.links.without(g.members, g.links.messages, down.Error())
		if err != nil {
			return err
		}
		if g.cfg.Rank == 0 {
			g.cfg.Logger.Warn(fmt.Sprintf("transport %s cannot connect all ranks, falling back to %s", g.links.messages, next.messages), "cause", down)
		}
		g.useLayout(f, next)
	}
}

// tryTransport makes a Runner over the transport of messages. If that fails on any rank, and another
// transport could take its place, down says why, the same on all ranks: the first to fail
// tells the others, who stop trying.
func (g *Group) tryTransport(ctx context.Context, f *bootstrap) (runner *pipeline.Runner, down *RankError, err error) {
	runner, err = pipeline.New(g.tr, g.connectPeers, g.local, g.pool, g.cfg.pipeline(len(g.links.host(g.cfg.Rank))))
	if err != nil {
		return nil, nil, err
	}
	name, trying := g.links.messages, ctx
	_, none := g.links.without(g.members, name, "")
	spare := none == nil && name != g.links.memory
	early := g.initialPeers(spare)
	if len(early) == 0 || f.tried { // ranks that share memory, or one alone, or whose connections were tried
		return runner, nil, nil
	}
	key := fmt.Sprintf("down/%x/%s", g.id, name)
	if spare {
		limit := g.trialTime(ctx)
		tried, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("%w after %v", ErrTimeout, limit))
		defer cancel()
		g.watchers.Go(func() {
			if _, err := g.world.Store().Get(tried, key); err == nil {
				cancel()
			}
		})
		trying = tried
	}
	err = runner.Connect(trying, early)
	if spare && (err == nil || ctx.Err() == nil) {
		down, err = g.agree(ctx, f, key, err)
	}
	if err == nil && down == nil {
		return runner, nil, nil
	}
	if err != nil {
		err = g.publishError(g.attribute(err))
	}
	g.tr.Close() // not before all know: they would take that for the reason
	runner.Drain()
	return nil, down, errors.Join(err, runner.Close(), g.closeProbeRegion())
}

// trialTime is how long a transport may take where another could take its place: longer than it
// needs to find out why nothing comes, if there is time for that and for what follows.
func (g *Group) trialTime(ctx context.Context) time.Duration {
	limit := 3 * g.cfg.PeerTimeout / 2
	if end, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(end)/2)
	}
	return limit
}

// agree tells all ranks whether this one has failed, and returns the first failure of any.
func (g *Group) agree(ctx context.Context, f *bootstrap, key string, failed error) (first *RankError, err error) {
	var verdict []byte
	if failed != nil {
		if verdict, err = g.world.Store().Put(ctx, key, encodeCause(g.attribute(failed))); err != nil {
			return nil, err
		}
	}
	all, err := f.allGather(ctx, "connected/"+g.links.messages, verdict)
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
	opening, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	o := &opens{g: g, conns: map[int][]transport.Conn{}, left: slices.Clone(peers)}
	for _, peer := range peers {
		o.conns[peer] = make([]transport.Conn, g.cfg.Tuning.Conns)
	}
	accepted := make(chan error, 1)
	go func() {
		err := o.acceptAll(opening)
		if err != nil {
			cancel(err)
		}
		accepted <- err
	}()
	err := o.dialAll(opening, peers)
	if err != nil {
		cancel(err)
	}
	acceptErr := <-accepted
	if err == nil && acceptErr == nil {
		return o.conns, nil
	}
	if err == nil {
		err = acceptErr
		g.awaitPeerError(ctx, publishTimeout/2) // who has not dialed this rank may wait for another to accept
	}
	if ctx.Err() == nil { // the first to fail has ended the other
		err = context.Cause(opening)
	}
	return nil, err
}

// opens are connections that are being opened. mu guards what follows it.
type opens struct {
	g     *Group
	mu    sync.Mutex
	conns map[int][]transport.Conn // by peer, each by lane
	left  []int                    // peers that are not connected
}

// add keeps a connection, and has people told for whom the others wait.
func (o *opens) add(peer, lane int, c transport.Conn) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.conns[peer][lane] = c
	if !slices.Contains(o.conns[peer], nil) {
		o.left = slices.DeleteFunc(o.left, func(p int) bool { return p == peer })
	}
	if r := o.g.runner.Load(); r != nil && len(o.left) > 0 {
		r.SetWaitingFor(o.left[0])
	}
}

// below lists the peers of lower ranks that have not dialed this one.
func (o *opens) below() (ranks []int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, p := range o.left {
		if p < o.g.cfg.Rank {
			ranks = append(ranks, p)
		}
	}
	return ranks
}

func (o *opens) dialAll(ctx context.Context, peers []int) error {
	g := o.g
	for _, peer := range peers {
		if peer < g.cfg.Rank {
			continue
		}
		addr := g.members[peer].endpoint(g.links.messages).Addr
		for lane := range g.cfg.Tuning.Conns {
			conn, err := g.tr.Dial(ctx, addr, transport.Peer{Rank: peer, Lane: lane})
			if err != nil {
				if errors.Is(ctx.Err(), context.DeadlineExceeded) {
					return g.rankError(peer, g.stage(), fmt.Errorf("%w: nothing comes from rank %d: %w", context.Cause(ctx), peer, err))
				}
				return fmt.Errorf("connect to rank %d (%s): %w", peer, g.members[peer].label(), err) // which says where that is
			}
			o.add(peer, lane, conn)
		}
	}
	return nil
}

// acceptAll waits for the connections from lower ranks. Those of ranks that are ahead, in a later
// collective, stay for that.
func (o *opens) acceptAll(ctx context.Context) error {
	g := o.g
	for peer := range o.conns {
		for lane := range g.cfg.Tuning.Conns {
			if c := g.accepted[transport.Peer{Rank: peer, Lane: lane}]; c != nil {
				delete(g.accepted, c.Peer())
				o.add(peer, lane, c)
			}
		}
	}
	for ranks := o.below(); len(ranks) > 0; ranks = o.below() {
		conn, err := g.listener.Accept(ctx)
		if err != nil {
			return g.waitedFor(ctx, ranks, fmt.Errorf("waiting for connections from %s: %w", rankList(ranks), err))
		}
		switch p := conn.Peer(); {
		case p.Lane >= g.cfg.Tuning.Conns || p.Rank > g.cfg.Rank:
			return fmt.Errorf("rank %d (%s) opened lane %d, which no plan has", p.Rank, g.members[p.Rank].label(), p.Lane)
		case slices.Contains(ranks, p.Rank):
			o.add(p.Rank, p.Lane, conn)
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
	silent := map[int]int{} // by rank: what has not ended
	r := transport.Request{Region: g.probeRegion, Len: probeSize}
	own := r
	for peer, lanes := range conns {
		for _, c := range lanes {
			r.Off += probeSize
			silent[peer] += 2
			err = errors.Join(err, c.PostRecv(r), c.PostSend(own))
		}
	}
	for done := make([]transport.Completion, 16); len(silent) > 0 && err == nil; {
		n, failed := g.tr.Poll(done)
		if err = failed; n == 0 && err == nil {
			if err = g.tr.Wait(ctx); err != nil {
				g.awaitPeerError(ctx, publishTimeout) // they may be silent because others do not connect to them
				err = g.waitedFor(ctx, slices.Sorted(maps.Keys(silent)), err)
			}
		}
		for _, c := range done[:n] {
			err = cmp.Or(err, c.Err)
			if silent[c.Peer.Rank]--; silent[c.Peer.Rank] == 0 {
				delete(silent, c.Peer.Rank)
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
func (g *Group) awaitPeerError(ctx context.Context, long time.Duration) {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		select {
		case <-g.aborted:
		case <-time.After(long):
		}
	}
}

// waitedFor is err, or blames the first of ranks if this one has waited for them until ctx's time
// was up.
func (g *Group) waitedFor(ctx context.Context, ranks []int, err error) error {
	if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return err
	}
	return g.rankError(ranks[0], g.stage(), fmt.Errorf("%w: nothing comes from %s", context.Cause(ctx), rankList(ranks)))
}

// initialPeers are those with whom this rank is connected in Join; all others are when a program
// first needs them. Ranks that all share memory need none.
// The neighbours show a network that is down. Where another transport could take the place of
// messages' one, for all or none, Join tries all connections, or those at distances that
// are powers of two where there are too many.
func (g *Group) initialPeers(spare bool) (peers []int) {
	n, me := g.cfg.WorldSize, g.cfg.Rank
	if g.local != nil && len(g.local.Ranks) == n {
		return nil
	}
	for d := 1; d < n && (d == 1 || spare); {
		peers = append(peers, (me+d)%n, (me+n-d)%n)
		if n <= program.MaxMeshRanks {
			d++
		} else {
			d *= 2
		}
	}
	slices.Sort(peers)
	return slices.DeleteFunc(slices.Compact(peers), func(rank int) bool { return rank == me })
}
