package allreduce

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/planner"
	"github.com/ringo-ccl/ringo/internal/engine/intranode"
	"github.com/ringo-ccl/ringo/internal/membership"
	"github.com/ringo-ccl/ringo/internal/tuner"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// A bootstrap holds the state needed to create a Group.
type bootstrap struct {
	cfg        Config
	world      *membership.World
	id         uint64
	allGather  allGatherFunc
	launchRank int                      // see member.LaunchRank
	excluded   []exclusion              // transports already known not to connect all ranks
	probed     bool                     // the parent group has already probed the connections
	profile    *tuner.Profile           // known to all ranks, or nil if rank 0 distributes its own
	open       map[string]openTransport // by transport name
	self       member
}

// An openTransport is a candidate transport and its listener.
type openTransport struct {
	tr       transport.Transport
	listener transport.Listener
}

// run creates the group together with the other ranks. It takes over one reference to b.world,
// which passes to the group or is released on error.
func (b *bootstrap) run(ctx context.Context) (*Group, error) {
	b.open = map[string]openTransport{}
	members, l, err := b.exchangeMembers(ctx)
	if err != nil { // the other ranks detect the same error, or wait for this rank to restart
		b.closeUnused()
		return nil, errors.Join(err, b.world.Release())
	}
	g := newGroup(b, members, l)
	g.startMonitoring()
	if err = g.establish(ctx, b, l); err != nil {
		err = g.publishError(g.attribute(err)) // before disconnecting, so that peers see the real cause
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
	case errors.As(err, &e) && (e.Op != "" || errors.Is(err, ErrPeerLost) && e.Rank >= 0 && e.Rank != b.cfg.Rank):
		g.closeTransports()
		// A peer was lost, or an operation failed on a peer that finished earlier. Treat that as a
		// failure just after bootstrap: the first operation reports it, and the caller can recover
		// with Shrink.
		return g, nil
	}
	return nil, errors.Join(err, g.release())
}

// exchangeMembers exchanges member records and selects the transports. The result is the same on
// all ranks.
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

// openTransports opens every driver that is available on this host and records the outcome in
// b.self.
func (b *bootstrap) openTransports(ctx context.Context) error {
	b.self = newMember(&b.cfg, b.world, b.launchRank)
	if b.profile != nil {
		b.self.Profile = nil
	}
	id := transport.Identity{
		Job:          b.id,
		Token:        b.world.Token(b.cfg.Token),
		Rank:         b.cfg.Rank,
		WorldSize:    b.cfg.WorldSize,
		Logger:       b.cfg.Logger,
		PeerTimeout:  b.cfg.PeerTimeout,
		RendezvousIP: rendezvous.LocalAddr(b.world.Store()),
	}
	var failures []error
	for _, d := range b.cfg.Drivers {
		o, err := openDriver(ctx, d, id)
		switch {
		case err == nil:
		case errors.Is(err, transport.ErrInvalid) || ctx.Err() != nil: // a fallback would hide the error
			return err
		default: // try the next driver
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

// closeUnused closes all transports except the named ones, of which the first carries messages.
func (b *bootstrap) closeUnused(names ...string) {
	for n, o := range b.open {
		if len(names) == 0 || n != names[0] { // only the message transport accepts connections later
			o.listener.Close()
		}
		if !slices.Contains(names, n) {
			o.tr.Close()
			if shared, ok := o.tr.(transport.SharedMemory); ok {
				_ = shared.Unmap() // the mapping was never used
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

// establish maps shared memory, connects the ranks, and creates the planner and the buffer manager.
// It returns early if another rank aborts the group.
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
		g.awaitPeerError(ctx, publishTimeout) // the missing ranks may be waiting for a local straggler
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
		if g.cfg.Tuning.SubChunk <= pipeline.DefaultSubChunk { // larger sub-chunks may need the whole pool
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
	return g.err() // a peer may have failed before there was a runner to abort
}

// setConnectivity switches the group to the transports that l selects.
func (g *Group) setConnectivity(b *bootstrap, l connectivity) {
	g.links, g.tr, g.sharedTr = l, b.open[l.messages].tr, nil
	g.listener, g.accepted = b.open[l.messages].listener, map[transport.Peer]transport.Conn{}
	if l.memory != "" && l.memory != l.messages {
		g.sharedTr = b.open[l.memory].tr
	}
}

// setLocalRank passes this rank's index on its host and the host's rank count to the transports,
// which use them to adapt spin-waiting to the available CPUs.
func (g *Group) setLocalRank() {
	for _, ranks := range g.links.machines {
		if i := slices.Index(ranks, g.cfg.Rank); i >= 0 {
			for _, tr := range []transport.Transport{g.tr, g.sharedTr} {
				if s, ok := tr.(interface{ SetLocalRank(i, n int) }); ok {
					s.SetLocalRank(i, len(ranks))
				}
			}
		}
	}
}

// A mapResult is a rank's outcome of mapping shared memory.
type mapResult struct {
	Failed string // the cause of the failure, or ""
	CMA    bool   `json:"Fetch"` // cross-memory attach works
}

// mapSharedMemory maps the memory of the local ranks. If that is unsupported on any host, for
// example for lack of space or permission, no host uses shared memory and all ranks return the same
// reason.
func (b *bootstrap) mapSharedMemory(
	ctx context.Context, l connectivity, members []member,
) (local *intranode.LocalGroup, reason string, err error) {
	if l.memory == "" {
		return nil, "", nil
	}
	var probe intranode.Probe
	var result mapResult
	ranks := l.localRanks(b.cfg.Rank)
	if len(ranks) > 1 || len(l.hosts) == 1 {
		shared := b.open[l.memory].tr.(transport.SharedMemory)
		local = &intranode.LocalGroup{SharedMemory: shared, Ranks: ranks, Rank: b.cfg.Rank}
		addrs := map[int]string{}
		for _, rank := range ranks {
			addrs[rank] = members[rank].endpoint(l.memory).Addr
		}
		err := shared.Map(ctx, addrs, b.cfg.pipeline(len(ranks)).SegmentSize())
		if errors.Is(err, transport.ErrNotSupported) {
			result.Failed = err.Error()
		} else if err != nil {
			return nil, "", fmt.Errorf("share memory with ranks %v: %w", ranks, err)
		} else {
			result.CMA = supportsCMA(ctx, local, &probe)
		}
	} else {
		result.CMA = true
	}
	record, _ := json.Marshal(result) // cannot fail: a string and a bool
	all, err := b.allGather(ctx, "teams", record)
	runtime.KeepAlive(&probe) // peers may read it until the allgather completes
	if err != nil {
		return nil, "", err
	}
	cma := true
	for rank, b := range all {
		var a mapResult
		if err := json.Unmarshal(b, &a); err != nil {
			return nil, "", fmt.Errorf("malformed shared-memory status from rank %d: %w", rank, err)
		}
		if a.Failed != "" {
			return nil, fmt.Sprintf("rank %d: %s", rank, a.Failed), nil
		}
		cma = cma && a.CMA
	}
	if local != nil {
		local.CMA = cma
	}
	return local, "", nil
}

// cmaProbeTimeout limits the test of cross-memory attach (CMA).
const cmaProbeTimeout = 5 * time.Second

func supportsCMA(ctx context.Context, s *intranode.LocalGroup, p *intranode.Probe) bool {
	ctx, cancel := context.WithTimeout(ctx, cmaProbeTimeout)
	defer cancel()
	return p.CheckCMA(ctx, s) == nil
}
