package allreduce

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/planner"
	"github.com/ringo-ccl/ringo/internal/membership"
	"github.com/ringo-ccl/ringo/internal/tuner"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// bootstrap is a Group under construction: what its ranks bring, and what must be undone if it fails.
type bootstrap struct {
	cfg        Config
	world      *membership.World
	id         uint64
	allGather  allGatherFunc
	launchRank int                      // see member
	excluded   []exclusion              // transports that do not join these ranks, as is known already
	probed     bool                     // the ranks have tried their connections, in another group
	profile    *tuner.Profile           // which all ranks have already; nil: rank 0 tells its own
	open       map[string]openTransport // by transport name
	self       member
}

type openTransport struct {
	tr       transport.Transport
	listener transport.Listener
}

// run makes the group, together with its other ranks. It stays in the world, unless this fails.
func (b *bootstrap) run(ctx context.Context) (*Group, error) {
	b.open = map[string]openTransport{}
	members, l, err := b.exchangeMembers(ctx)
	if err != nil { // the others find it out for themselves, or wait until this rank is started again
		b.closeUnused()
		return nil, errors.Join(err, b.world.Release())
	}
	g := newGroup(b, members, l)
	g.startMonitoring()
	if err = g.establish(ctx, b, l); err != nil {
		err = g.publishError(g.attribute(err)) // before this rank hangs up: the others' founding ends with this cause
	}
	if g.tr == nil {
		b.closeUnused()
	} else {
		b.closeUnused(g.links.messages, g.links.memory)
	}
	switch e := (*RankError)(nil); {
	case err == nil:
		g.setLocalRank()
		return g, nil
	case errors.Is(err, ErrPeerLost) && errors.As(err, &e) && e.Rank >= 0 && e.Rank != b.cfg.Rank:
		g.closeTransports()
		return g, nil // as if it had died a moment later: the first collective says so, and Shrink goes on without it
	}
	return nil, errors.Join(err, g.release())
}

// exchangeMembers exchanges records with all others. What comes of them is the same everywhere.
func (b *bootstrap) exchangeMembers(ctx context.Context) (members []member, l connectivity, err error) {
	if err := b.openTransports(ctx); err != nil {
		return nil, l, err
	}
	raw, err := b.allGather(ctx, "members", b.self.encode())
	if err != nil {
		return nil, l, err
	}
	if members, err = decodeMembers(raw, b.profile); err == nil {
		err = checkSettings(members)
	}
	if err == nil {
		l, err = selectTransports(members, b.excluded...)
	}
	return members, l, err
}

// openTransports opens and listens on every driver that works here.
func (b *bootstrap) openTransports(ctx context.Context) error {
	b.self = newMember(&b.cfg, b.world, b.launchRank)
	if b.profile != nil {
		b.self.Profile = nil
	}
	id := transport.Identity{Job: b.id, Token: b.world.Token(b.cfg.Token), Rank: b.cfg.Rank, WorldSize: b.cfg.WorldSize, Logger: b.cfg.Logger, PeerTimeout: b.cfg.PeerTimeout,
		RendezvousIP: rendezvous.LocalAddr(b.world.Store())}
	var failures []error
	for _, d := range b.cfg.Drivers {
		o, err := openDriver(ctx, d, id)
		switch {
		case err == nil:
		case errors.Is(err, transport.ErrInvalid) || ctx.Err() != nil: // the caller's fault, or nobody's
			return err
		default: // whatever it is, the next may work
			b.self.Unavailable = append(b.self.Unavailable, newOpenFailure(d, err))
			failures = append(failures, err)
			continue
		}
		b.open[d.Name()] = o
		e := endpoint{Name: d.Name(), Addr: o.listener.Addr()}
		if shared, ok := o.tr.(transport.SharedMemory); ok {
			e.Locality = shared.Locality(e.Addr)
			if b.self.Machine == "" && !o.tr.Caps().InProcess {
				b.self.Machine = e.Locality
			}
		}
		b.self.Transports = append(b.self.Transports, e)
	}
	if len(b.self.Transports) == 0 {
		return fmt.Errorf("no transport is available on this host: %w", errors.Join(failures...))
	}
	return nil
}

func openDriver(ctx context.Context, d transport.Driver, id transport.Identity) (openTransport, error) {
	tr, err := d.Open(ctx, id)
	if err != nil {
		return openTransport{}, err
	}
	l, err := tr.Listen(ctx)
	if err != nil {
		tr.Close()
		return openTransport{}, err
	}
	return openTransport{tr, l}, nil
}

// closeUnused closes the transports that are not in use.
func (b *bootstrap) closeUnused(names ...string) {
	for n, o := range b.open {
		if len(names) == 0 || n != names[0] { // only messages have connections that come later
			o.listener.Close()
		}
		if !slices.Contains(names, n) {
			o.tr.Close()
			if shared, ok := o.tr.(transport.SharedMemory); ok {
				_ = shared.Unmap() // of a team that is not used
			}
		}
	}
}

// newGroup returns a group whose members are known but not yet connected.
func newGroup(b *bootstrap, members []member, l connectivity) *Group {
	b.cfg.Tuning.Profile = members[0].Profile
	g := &Group{
		cfg: b.cfg, requestedCfg: b.cfg, id: b.id, world: b.world, members: members, links: l,
		pool:       mem.NewPool(mem.PoolConfig{Limit: PoolLimit}),
		aborted:    make(chan struct{}),
		persistent: map[*Persistent]bool{},
		p2pSeq:     map[[2]int]uint64{},
	}
	for rank := range members {
		if members[rank].machine() == members[b.cfg.Rank].machine() {
			g.hostRanks = append(g.hostRanks, rank)
		}
	}
	g.ctx, g.cancel = context.WithCancel(context.Background())
	g.orderRing()
	return g
}

// newPlanner returns the planner for the group's final transports.
func (g *Group) newPlanner() *planner.Planner {
	t, hosts := &g.cfg.Tuning, g.links.hosts
	return planner.New(planner.Config{
		Rank: g.Rank(),
		Query: tuner.Query{
			Ranks:            g.Size(),
			Hosts:            g.links.ranksPerHost(),
			HostsConsecutive: !slices.ContainsFunc(hosts, func(h []int) bool { return h[len(h)-1]-h[0] != len(h)-1 }),
			Nodes:            measuredNodes(t.Profile.Topology, g.members, g.locations),
			Uplinks:          tuner.Uplinks(g.locations),
			Shared:           g.links.memory != "",
			RankOrder:        g.cfg.ReductionOrder == RankOrder,
		},
		Profile:    t.Profile,
		Algorithms: g.cfg.algorithms,
		Hosts:      hosts,
		RingOrder:  t.RingOrder,
		Check:      g.checkFingerprint,
	})
}

// establish makes the teams that share memory, and a Runner that can connect all ranks. It ends at once when the
// group does, because another rank has failed.
func (g *Group) establish(ctx context.Context, b *bootstrap, l connectivity) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	g.watchers.Go(func() {
		select {
		case <-g.aborted:
			cancel(*g.cause.Load())
		case <-ctx.Done():
		}
	})
	local, reason, err := b.mapSharedMemory(ctx, l, g.members)
	if errors.As(err, new(*rendezvous.MissingError)) {
		g.awaitPeerError(ctx, publishTimeout) // those who are missing may be making a team with who is late
	}
	if op := (*transport.OpError)(nil); errors.As(err, &op) && op.Peer >= 0 {
		err = g.attributeTimeout(ctx, []int{op.Peer}, err)
	}
	if err != nil {
		return err
	}
	if reason != "" {
		g.cfg.Logger.Warn("ranks cannot share memory, falling back to message passing", "transport", l.memory, "cause", reason)
		if l, err = l.without(g.members, l.memory, reason); err != nil {
			return err
		}
	}
	g.local = local
	g.setConnectivity(b, l)
	if g.cfg.Tuning.Depth == 0 {
		g.cfg.Tuning.Depth = pipeline.DefaultDepth
		if g.cfg.Tuning.SubChunk <= pipeline.DefaultSubChunk { // longer ones may need all the memory there is
			g.cfg.Tuning.Depth = g.cfg.Tuning.Profile.Depth(l.ranksPerHost())
		}
	}
	if err := g.connect(ctx, b); err != nil {
		return err
	}
	g.planner = g.newPlanner()
	g.buffers = buffers.NewManager(buffers.Config{
		Heap: &heap, Transport: g.tr, Local: g.local, GPUDirect: g.cfg.Tuning.GPUPath == GPUDirectRDMA, Logger: g.cfg.Logger,
	})
	return g.err() // a death that came before there was a runner to abort
}

// setConnectivity makes l's transports the group's.
func (g *Group) setConnectivity(b *bootstrap, l connectivity) {
	g.links, g.tr, g.sharedTr = l, b.open[l.messages].tr, nil
	g.listener, g.accepted = b.open[l.messages].listener, map[transport.Peer]transport.Conn{}
	if l.memory != "" && l.memory != l.messages {
		g.sharedTr = b.open[l.memory].tr
	}
}
