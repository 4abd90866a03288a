package allreduce

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/membership"
	"github.com/ringo-ccl/ringo/internal/tuner"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// founding is a Group under construction: what its ranks bring, and what must be undone if it fails.
type founding struct {
	c       Config
	world   *membership.World
	id      uint64
	consult consult
	seat    int               // see member
	refused []refusal         // transports that do not join these ranks, as is known already
	tried   bool              // the ranks have tried their connections, in another group
	profile *tuner.Profile    // which all ranks have already; nil: rank 0 tells its own
	open    map[string]opened // by transport name
	me      member
}

type opened struct {
	tr       transport.Transport
	listener transport.Listener
}

// found makes the group, together with its other ranks. It stays in the world, unless this fails.
func (f *founding) found(ctx context.Context) (*Group, error) {
	f.open = map[string]opened{}
	members, l, err := f.meet(ctx)
	if err != nil { // the others find it out for themselves, or wait until this rank is started again
		f.keepOnly()
		return nil, errors.Join(err, f.world.Release())
	}
	g := newGroup(f, members, l)
	g.watch()
	if err = g.establish(ctx, f, l); err != nil {
		err = g.settle(g.explain(err)) // before this rank hangs up: the others' founding ends with this cause
	}
	if g.tr == nil {
		f.keepOnly()
	} else {
		f.keepOnly(g.layout.messages, g.layout.memory)
	}
	switch e := (*RankError)(nil); {
	case err == nil:
		g.spread()
		return g, nil
	case errors.Is(err, ErrPeerLost) && errors.As(err, &e) && e.Rank >= 0 && e.Rank != f.c.Rank:
		g.closeTransports()
		return g, nil // as if it had died a moment later: the first collective says so, and Shrink goes on without it
	}
	return nil, errors.Join(err, g.release())
}

// meet exchanges records with all others. What comes of them is the same everywhere.
func (f *founding) meet(ctx context.Context) (ms []member, l layout, err error) {
	if err := f.openTransports(ctx); err != nil {
		return nil, l, err
	}
	raw, err := f.consult(ctx, "members", f.me.encode())
	if err != nil {
		return nil, l, err
	}
	if ms, err = decodeMembers(raw, f.profile); err == nil {
		err = compare(ms)
	}
	if err == nil {
		l, err = newLayout(ms, f.refused...)
	}
	return ms, l, err
}

// openTransports opens and listens on every driver that works here.
func (f *founding) openTransports(ctx context.Context) error {
	f.me = thisMember(&f.c, f.world, f.seat)
	if f.profile != nil {
		f.me.Profile = nil
	}
	id := transport.Identity{Job: f.id, Token: f.world.Token(f.c.Token), Rank: f.c.Rank, WorldSize: f.c.WorldSize, Logger: f.c.Logger, PeerTimeout: f.c.PeerTimeout,
		RendezvousIP: rendezvous.LocalAddr(f.world.Store())}
	var failures []error
	for _, d := range f.c.Drivers {
		o, err := openDriver(ctx, d, id)
		switch {
		case err == nil:
		case errors.Is(err, transport.ErrInvalid) || ctx.Err() != nil: // the caller's fault, or nobody's
			return err
		default: // whatever it is, the next may work
			if !errors.Is(err, transport.ErrNotSupported) { // which is no surprise
				f.c.Logger.Warn("a transport does not open here; another takes its place", "transport", d.Name(), "rank", f.c.Rank, "cause", err)
			}
			f.me.Gone = append(f.me.Gone, fmt.Sprintf("%s: %v", d.Name(), err))
			failures = append(failures, err)
			continue
		}
		f.open[d.Name()] = o
		mine := offer{Name: d.Name(), Addr: o.listener.Addr()}
		if direct, ok := o.tr.(transport.SharedMemory); ok {
			mine.Place = direct.Locality(mine.Addr)
			if f.me.Machine == "" && !o.tr.Caps().InProcess {
				f.me.Machine = mine.Place
			}
		}
		f.me.Transports = append(f.me.Transports, mine)
	}
	if len(f.me.Transports) == 0 {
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
func (f *founding) keepOnly(names ...string) {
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

// newGroup makes a group of ranks that know each other and are not connected yet.
func newGroup(f *founding, members []member, l layout) *Group {
	g := &Group{charter: charter{c: f.c, asked: f.c, layout: l, id: f.id, world: f.world, members: members, profile: members[0].Profile, born: time.Now()},
		planner:  planner{programs: map[programKey]*programs{}, picks: map[question]*pick{}},
		holdings: holdings{pool: mem.NewPool(mem.PoolConfig{Limit: PoolLimit}), buffers: map[uintptr]*Buffer{}, regulars: regulars{}}}
	g.over = make(chan struct{})
	g.quit, g.stop = context.WithCancel(context.Background())
	g.arrange()
	return g
}

// establish makes the teams that share memory, and a Runner that can connect all ranks. It ends at once when the
// group does, because another rank has failed.
func (g *Group) establish(ctx context.Context, f *founding, l layout) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	g.watchers.Go(func() {
		select {
		case <-g.over:
			cancel(*g.cause.Load())
		case <-ctx.Done():
		}
	})
	share, why, err := f.assemble(ctx, l, g.members)
	if errors.As(err, new(*rendezvous.MissingError)) {
		g.giveWay(ctx, settleTime) // those who are missing may be making a team with who is late
	}
	if op := (*transport.OpError)(nil); errors.As(err, &op) && op.Peer >= 0 {
		err = g.waitedFor(ctx, []int{op.Peer}, err)
	}
	if err != nil {
		return err
	}
	if why != "" {
		g.c.Logger.Warn("ranks cannot share memory; messages take its place", "transport", l.memory, "cause", why)
		if l, err = l.without(g.members, l.memory, why); err != nil {
			return err
		}
	}
	if g.word, err = g.pool.Get(1); err != nil {
		return err
	}
	g.share = share
	if err := g.use(f, l); err != nil {
		return err
	}
	if g.c.Depth == 0 {
		g.c.Depth = pipeline.DefaultDepth
		if g.c.SubChunk <= pipeline.DefaultSubChunk { // longer ones may need all the memory there is
			g.c.Depth = g.profile.Depth(l.perHost())
		}
	}
	if err := g.connect(ctx, f); err != nil {
		return err
	}
	return g.dead() // a death that came before there was a runner to abort
}

// use makes l's transports the group's.
func (g *Group) use(f *founding, l layout) error {
	g.layout, g.tr, g.direct = l, f.open[l.messages].tr, nil
	g.listener, g.early = f.open[l.messages].listener, map[transport.Peer]transport.Conn{}
	g.pins = g.tr.Caps().PinsMemory
	if l.memory != "" && l.memory != l.messages {
		g.direct = f.open[l.memory].tr
	}
	if g.share == nil || g.direct != nil {
		return nil
	}
	r, err := g.tr.Register(g.word.Memory())
	if err != nil {
		return err
	}
	_, g.sharesAll = g.share.SharedMemory.Address(r, 0)
	return r.Close()
}
