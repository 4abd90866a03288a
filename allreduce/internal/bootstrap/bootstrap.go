package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/sys/runclock"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// An openTransport is a candidate transport and its listener.
type openTransport struct {
	tr       transport.Transport
	listener transport.Listener
}

func (o openTransport) close() error {
	o.listener.Close()
	o.tr.Close()
	if shared, ok := o.tr.(transport.SharedMemory); ok {
		return shared.Unmap()
	}
	return nil
}

// newMesh returns an unconnected Mesh, which must be closed.
func newMesh(gen *membership.Generation, cfg Config) *Mesh {
	m := &Mesh{
		Generation: gen, latest: gen, Health: health.New(gen, cfg.Config), cfg: cfg,
		open: map[string]openTransport{}, pool: mem.NewPool(mem.PoolConfig{Limit: cfg.PoolLimit, Logger: cfg.Logger}),
	}
	m.closing, m.cancel = context.WithCancel(context.Background())
	return m
}

// establish connects the members. parent is the group that m is split from, or nil. An error aborts the
// generation on all ranks.
func (m *Mesh) establish(caller context.Context, parent *Mesh) error {
	ctx, cancel := m.Health.Bind(caller)
	defer cancel()
	err := m.exchangeMembers(ctx, parent)
	if err == nil {
		err = m.shareMemory(ctx)
	}
	if err == nil {
		err = m.connect(ctx, parent == nil)
	}
	if err == nil && m.Generation.Generation > 1 { // either all members return this generation or none does
		_, err = m.Generation.AllGather(ctx, "")
	}
	if err != nil {
		return m.fail(caller, err)
	}
	for name, o := range m.open {
		if name != m.links.messages && name != m.links.memory {
			_ = o.close() // never used
			delete(m.open, name)
		}
	}
	for _, o := range m.open {
		m.setLocalRank(o.tr)
	}
	m.Health.Attach(m)
	return nil
}

// fail aborts the generation and returns the most informative error.
func (m *Mesh) fail(ctx context.Context, err error) error {
	if errors.As(err, new(*rendezvous.MissingError)) {
		m.Health.AwaitAbort(health.PublishTimeout) // the missing ranks may be waiting for a straggler
	}
	first := m.Health.Fail(ctx, err)
	if e := (*errs.RankError)(nil); errors.Is(err, errs.ErrConfigMismatch) ||
		errors.As(first, &e) && e.Rank == m.rank() && m.members == nil && strings.HasSuffix(e.Error(), ": "+err.Error()) {
		return err // unlike the published copy, it wraps all its causes
	}
	return first
}

// exchangeMembers exchanges addresses and selects the transports. The result is the same on all ranks.
func (m *Mesh) exchangeMembers(ctx context.Context, parent *Mesh) error {
	self := member{WireVersion: wire.Version, Settings: m.settings(), Location: m.cfg.Location}
	var known *calibration.Profile
	if parent != nil {
		known = parent.Profile
	} else if m.rank() == 0 {
		self.Profile = m.cfg.Profile
	}
	if err := m.openTransports(ctx, &self); err != nil {
		return err
	}
	raw, err := m.Generation.AllGather(ctx, string(self.encode()))
	if err != nil {
		return err
	}
	members, err := decodeMembers(raw, known)
	if err != nil {
		return err
	}
	for rank := range members {
		members[rank].Member = &m.Generation.Members[rank]
	}
	if err := checkSettings(members); err != nil {
		return err
	}
	if m.links, err = selectTransports(members, m.links.excluded...); err != nil {
		return err
	}
	m.members, m.Profile = members, members[0].Profile
	for rank := range members {
		if members[rank].machine() == members[m.rank()].machine() {
			m.HostRanks = append(m.HostRanks, rank)
		}
	}
	m.orderRing()
	return nil
}

// settings returns the "name=value" lines that must agree between ranks.
func (m *Mesh) settings() string {
	size := m.size()
	if m.Generation.Generation == 1 {
		size = m.Generation.Members[m.rank()].WorldSize
	}
	return fmt.Sprintf("%s\nworld size=%d\nminimum size=%d\nring order=%v\nplaintext (RINGO_PLAINTEXT)=%v",
		m.cfg.Settings, size, m.cfg.MinSize, m.cfg.RingOrder, m.cfg.Plaintext)
}

func (m *Mesh) pipelineConfig() pipeline.Config {
	c := m.cfg.Pipeline
	c.Rank, c.WorldSize, c.Depth = m.rank(), m.size(), cmp.Or(m.Depth, c.Depth)
	c.StagingBlock = pipeline.DefaultStagingBlock(len(m.links.localRanks(c.Rank)))
	return c
}

// A rank's outcome of mapping shared memory is one of these values or the text of an error.
const (
	noCMA         = "no CMA: " // followed by the cause
	mappedWithCMA = "+"        // cross-memory attach works too
)

// shareMemory maps the memory of the local ranks. If that is unsupported on any host, for example for
// lack of space or permission, all hosts fall back to message passing.
func (m *Mesh) shareMemory(ctx context.Context) error {
	if m.links.memory == "" {
		return nil
	}
	var probe pipeline.Probe
	outcome, err := m.mapLocal(ctx, &probe)
	if err != nil {
		return err
	}
	all, err := m.Generation.AllGather(ctx, outcome)
	runtime.KeepAlive(&probe) // peers may read it until the all-gather completes
	if err != nil {
		return err
	}
	lacksCMA := func(s string) bool { return strings.HasPrefix(s, noCMA) }
	if rank := slices.IndexFunc(all, func(s string) bool { return !lacksCMA(s) && s != mappedWithCMA }); rank >= 0 {
		reason := fmt.Sprintf("rank %d: %s", rank, all[rank])
		m.cfg.Logger.Warn("ranks cannot share memory, falling back to message passing", "transport", m.links.memory, "cause", reason)
		m.Local = nil
		m.links, err = m.links.without(m.members, m.links.memory, reason)
	} else if m.Local != nil {
		first := slices.IndexFunc(all, lacksCMA)
		m.Local.CMA = first < 0
		if first == m.rank() && !m.Local.SharedMemory.(transport.Transport).Caps().InProcess {
			m.cfg.Logger.Info("cross-memory attach is unavailable, falling back to staging through shared memory",
				"rank", first, "cause", strings.TrimPrefix(all[first], noCMA))
		}
	}
	return err
}

func (m *Mesh) mapLocal(ctx context.Context, probe *pipeline.Probe) (outcome string, err error) {
	ranks := m.links.localRanks(m.rank())
	if len(ranks) == 1 && len(m.links.hosts) > 1 {
		return mappedWithCMA, nil
	}
	shared, addrs := m.open[m.links.memory].tr.(transport.SharedMemory), map[int]string{}
	for _, rank := range ranks {
		addrs[rank] = m.members[rank].endpoint(m.links.memory).Addr
	}
	if err := shared.Map(ctx, addrs, m.pipelineConfig().SegmentSize()); errors.Is(err, transport.ErrNotSupported) {
		return err.Error(), nil
	} else if err != nil {
		err = fmt.Errorf("share memory with ranks %v: %w", ranks, err)
		if op := (*transport.OpError)(nil); errors.As(err, &op) && op.Peer >= 0 {
			err = attributeTimeout(ctx, m.Health, 0, []int{op.Peer}, err)
		}
		return "", err
	}
	m.Local = &pipeline.LocalGroup{SharedMemory: shared, Ranks: ranks, Rank: m.rank(), PeerTimeout: m.cfg.PeerTimeout}
	ctx, cancel := runclock.WithTimeout(ctx, m.cfg.PeerTimeout/2, context.DeadlineExceeded)
	defer cancel()
	if err := probe.CheckCMA(ctx, m.Local); err != nil {
		return noCMA + err.Error(), nil
	}
	return mappedWithCMA, nil
}

// connect creates the Runner. If verify is set, it uses the first transport that delivers messages on the
// initial connections. One can open and still deliver none, like RoCE behind a switch that drops it.
func (m *Mesh) connect(ctx context.Context, verify bool) (err error) {
	m.Depth = cmp.Or(m.cfg.Pipeline.Depth, pipeline.DefaultDepth)
	if c := &m.cfg.Pipeline; c.Depth == 0 && c.SubChunk <= pipeline.DefaultSubChunk { // larger ones may need the whole pool
		m.Depth = m.Profile.Depth(m.links.ranksPerHost())
	}
	for {
		name := m.links.messages
		m.Transport, m.connector = m.open[name].tr, newConnector(m)
		if err := m.assignNICs(ctx); err != nil {
			return err
		}
		if m.Runner, err = pipeline.New(m.Transport, m.connector.connect, m.Local, m.pool, m.pipelineConfig()); err != nil || !verify {
			return err
		}
		_, noFallback := m.links.without(m.members, name, "")
		hasFallback := noFallback == nil && name != m.links.memory
		peers := m.initialPeers(hasFallback)
		if len(peers) == 0 || !hasFallback {
			return m.connectPeers(ctx, peers)
		}
		failure, err := m.tryTransport(ctx, peers)
		if failure == "" || err != nil {
			return err
		}
		m.Transport.Close() // only now, or peers would report this as the cause
		if err, m.Runner = m.closeRunner(), nil; err != nil {
			return err
		}
		if m.links, err = m.links.without(m.members, name, failure); err != nil {
			return err
		}
		if m.rank() == 0 {
			m.cfg.Logger.Warn(fmt.Sprintf("transport %s cannot connect all ranks, falling back to %s", name, m.links.messages), "cause", failure)
		}
	}
}

// connectPeers tests a suspect link last. If one of its ends cannot reach any rank, another link then
// fails first, which shows which end to evict.
func (m *Mesh) connectPeers(ctx context.Context, peers []int) error {
	if link := m.Generation.SuspectLink; slices.Contains(link, m.rank()) {
		others := slices.DeleteFunc(slices.Clone(peers), func(rank int) bool { return slices.Contains(link, rank) })
		if err := m.Runner.Connect(ctx, others); err != nil {
			return err
		}
	}
	return m.Runner.Connect(ctx, peers)
}

// tryTransport connects to peers and returns the first failure of any rank, or "". That rank notifies the
// others so that they stop trying.
func (m *Mesh) tryTransport(ctx context.Context, peers []int) (failure string, err error) {
	// Let the transport diagnose a silent peer by itself, but leave time for the fallback.
	limit := 3 * m.cfg.PeerTimeout / 2
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2)
	}
	trial, endTrial := context.WithTimeoutCause(ctx, limit, fmt.Errorf("%w after %v", errs.ErrTimeout, limit))
	defer endTrial()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	prefix, first := m.links.messages+": ", make(chan string, 1)
	go func() {
		first <- m.awaitFallback(ctx, prefix)
		endTrial()
	}()
	if err := m.connectPeers(trial, peers); err != nil {
		if ctx.Err() != nil {
			return "", err
		}
		if last := m.Generation.State().Notices[membership.Fallback]; !strings.HasPrefix(last.Text, prefix) {
			if err := m.Generation.Post(ctx, membership.Fallback, last, prefix+m.Health.Attribute(err).Error()); err != nil {
				return "", err
			}
		}
		if failure = <-first; failure == "" {
			return "", err
		}
	}
	all, err := m.Generation.AllGather(ctx, failure)
	return cmp.Or(all...), err
}

// awaitFallback returns the rest of the first fallback notice with the given prefix, or "" if ctx is done
// or the store is lost.
func (m *Mesh) awaitFallback(ctx context.Context, prefix string) string {
	for s := m.Generation.State(); s.Lost == nil && ctx.Err() == nil; s = m.Generation.State() {
		if failure, ok := strings.CutPrefix(s.Notices[membership.Fallback].Text, prefix); ok {
			return failure
		}
		select {
		case <-s.Changed:
		case <-ctx.Done():
		}
	}
	return ""
}

// initialPeers returns the ranks to connect to during bootstrap. Other connections are opened on
// demand, and none are needed if all ranks share memory.
//
// The two neighbors are enough to detect that the network is down. A fallback is possible only
// during bootstrap, so if one exists, the result includes all peers or, in large groups, those at
// power-of-two distances.
func (m *Mesh) initialPeers(hasFallback bool) (peers []int) {
	n, self := m.size(), m.rank()
	if m.Local != nil && len(m.Local.Ranks) == n {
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
	if link := m.Generation.SuspectLink; slices.Contains(link, self) { // or it would fail again after every Shrink
		peers = append(peers, link...)
	}
	slices.Sort(peers)
	return slices.DeleteFunc(slices.Compact(peers), func(rank int) bool { return rank == self || rank < 0 || rank >= n })
}
