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
	launchRank int               // see member
	excluded   []exclusion       // transports that do not join these ranks, as is known already
	tried      bool              // the ranks have tried their connections, in another group
	profile    *tuner.Profile    // which all ranks have already; nil: rank 0 tells its own
	open       map[string]opened // by transport name
	self       member
}

type opened struct {
	tr       transport.Transport
	listener transport.Listener
}

// run makes the group, together with its other ranks. It stays in the world, unless this fails.
func (f *bootstrap) run(ctx context.Context) (*Group, error) {
	f.open = map[string]opened{}
	members, l, err := f.exchangeMembers(ctx)
	if err != nil { // the others find it out for themselves, or wait until this rank is started again
		f.keepOnly()
		return nil, errors.Join(err, f.world.Release())
	}
	g := newGroup(f, members, l)
	g.watch()
	if err = g.establish(ctx, f, l); err != nil {
		err = g.publishError(g.attribute(err)) // before this rank hangs up: the others' founding ends with this cause
	}
	if g.tr == nil {
		f.keepOnly()
	} else {
		f.keepOnly(g.links.messages, g.links.memory)
	}
	switch e := (*RankError)(nil); {
	case err == nil:
		g.setLocalRank()
		return g, nil
	case errors.Is(err, ErrPeerLost) && errors.As(err, &e) && e.Rank >= 0 && e.Rank != f.cfg.Rank:
		g.closeTransports()
		return g, nil // as if it had died a moment later: the first collective says so, and Shrink goes on without it
	}
	return nil, errors.Join(err, g.release())
}

// exchangeMembers exchanges records with all others. What comes of them is the same everywhere.
func (f *bootstrap) exchangeMembers(ctx context.Context) (ms []member, l connectivity, err error) {
	if err := f.openTransports(ctx); err != nil {
		return nil, l, err
	}
	raw, err := f.allGather(ctx, "members", f.self.encode())
	if err != nil {
		return nil, l, err
	}
	if ms, err = decodeMembers(raw, f.profile); err == nil {
		err = compare(ms)
	}
	if err == nil {
		l, err = newLayout(ms, f.excluded...)
	}
	return ms, l, err
}

// openTransports opens and listens on every driver that works here.
func (f *bootstrap) openTransports(ctx context.Context) error {
	f.self = thisMember(&f.cfg, f.world, f.launchRank)
	if f.profile != nil {
		f.self.Profile = nil
	}
	id := transport.Identity{Job: f.id, Token: f.world.Token(f.cfg.Token), Rank: f.cfg.Rank, WorldSize: f.cfg.WorldSize, Logger: f.cfg.Logger, PeerTimeout: f.cfg.PeerTimeout,
		RendezvousIP: rendezvous.LocalAddr(f.world.Store())}
	var failures []error
	for _, d := range f.cfg.Drivers {
		o, err := openDriver(ctx, d, id)
		switch {
		case err == nil:
		case errors.Is(err, transport.ErrInvalid) || ctx.Err() != nil: // the caller's fault, or nobody's
			return err
		default: // whatever it is, the next may work
			f.self.Unavailable = append(f.self.Unavailable, newOpenFailure(d, err))
			failures = append(failures, err)
			continue
		}
		f.open[d.Name()] = o
		mine := endpoint{Name: d.Name(), Addr: o.listener.Addr()}
		if direct, ok := o.tr.(transport.SharedMemory); ok {
			mine.Locality = direct.Locality(mine.Addr)
			if f.self.Machine == "" && !o.tr.Caps().InProcess {
				f.self.Machine = mine.Locality
			}
		}
		f.self.Transports = append(f.self.Transports, mine)
	}
	if len(f.self.Transports) == 0 {
		return fmt.Errorf("no transport works here: %w", errors.Join(failures...))
	}
	return nil
}

func openDriver(ctx context.Context, d transport.Driver, id transport.Identity) (opened, error) {
	tr, err := d.Open(ctx, id)
	if err != nil {
		return opened{}, err
	}
	l, err := tr.Listen(ctx)
	if err != nil {
		tr.Close()
		return opened{}, err
	}
	return opened{tr, l}, nil
}

// keepOnly closes the transports that are not in use.
func (f *bootstrap) keepOnly(names ...string) {
	for n, o := range f.open {
		if len(names) == 0 || n != names[0] { // only messages have connections that come later
			o.listener.Close()
		}
		if !slices.Contains(names, n) {
			o.tr.Close()
			if direct, ok := o.tr.(transport.SharedMemory); ok {
				_ = direct.Unmap() // of a team that is not used
			}
		}
	}
}

// newGroup returns a group whose members are known but not yet connected.
func newGroup(f *bootstrap, members []member, l connectivity) *Group {
	f.cfg.Tuning.Profile = members[0].Profile
	g := &Group{
		cfg: f.cfg, requestedCfg: f.cfg, id: f.id, world: f.world, members: members, links: l,
		pool:       mem.NewPool(mem.PoolConfig{Limit: PoolLimit}),
		aborted:    make(chan struct{}),
		persistent: map[*Persistent]bool{},
		p2pSeq:     map[[2]int]uint64{},
	}
	for rank := range members {
		if members[rank].machine() == members[f.cfg.Rank].machine() {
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
			Hosts:            g.links.perHost(),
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
		Check:      g.checkStamp,
	})
}

// establish makes the teams that share memory, and a Runner that can connect all ranks. It ends at once when the
// group does, because another rank has failed.
func (g *Group) establish(ctx context.Context, f *bootstrap, l connectivity) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	g.watchers.Go(func() {
		select {
		case <-g.aborted:
			cancel(*g.cause.Load())
		case <-ctx.Done():
		}
	})
	share, why, err := f.mapSharedMemory(ctx, l, g.members)
	if errors.As(err, new(*rendezvous.MissingError)) {
		g.awaitPeerError(ctx, publishTimeout) // those who are missing may be making a team with who is late
	}
	if op := (*transport.OpError)(nil); errors.As(err, &op) && op.Peer >= 0 {
		err = g.waitedFor(ctx, []int{op.Peer}, err)
	}
	if err != nil {
		return err
	}
	if why != "" {
		g.cfg.Logger.Warn("ranks cannot share memory; messages take its place", "transport", l.memory, "cause", why)
		if l, err = l.without(g.members, l.memory, why); err != nil {
			return err
		}
	}
	g.local = share
	g.useLayout(f, l)
	if g.cfg.Tuning.Depth == 0 {
		g.cfg.Tuning.Depth = pipeline.DefaultDepth
		if g.cfg.Tuning.SubChunk <= pipeline.DefaultSubChunk { // longer ones may need all the memory there is
			g.cfg.Tuning.Depth = g.cfg.Tuning.Profile.Depth(l.perHost())
		}
	}
	if err := g.connect(ctx, f); err != nil {
		return err
	}
	g.planner = g.newPlanner()
	g.buffers = buffers.NewManager(buffers.Config{
		Heap: &heap, Transport: g.tr, Local: g.local, GPUDirect: g.cfg.Tuning.GPUPath == GPUDirectRDMA, Logger: g.cfg.Logger,
	})
	return g.err() // a death that came before there was a runner to abort
}

// useLayout makes l's transports the group's.
func (g *Group) useLayout(f *bootstrap, l connectivity) {
	g.links, g.tr, g.sharedTr = l, f.open[l.messages].tr, nil
	g.listener, g.accepted = f.open[l.messages].listener, map[transport.Peer]transport.Conn{}
	if l.memory != "" && l.memory != l.messages {
		g.sharedTr = f.open[l.memory].tr
	}
}
