package health

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

var (
	errLeft      = fmt.Errorf("%w: it closed the group, but this operation needs it", errs.ErrPeerLeft)
	errShrinking = fmt.Errorf("%w: it called Shrink, so all ranks must do the same", errs.ErrAborted)
)

// peers tracks the ranks that have no connection on which their failure or departure would show.
type peers struct {
	mu      sync.Mutex
	awaited map[*context.CancelCauseFunc]int // the rank of each call of Await
	pinging map[int]chan struct{}            // closed when the ping ends
	gone    map[int]bool                     // according to a ping
	cursor  int                              // of the round-robin pings
}

// Await returns a context that is canceled with a *errs.RankError if rank departs.
func (m *Monitor) Await(ctx context.Context, rank int) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	p := &m.peers
	p.mu.Lock()
	if p.awaited == nil {
		p.awaited = map[*context.CancelCauseFunc]int{}
	}
	p.awaited[&cancel] = rank
	p.mu.Unlock()
	s := m.gen.State()
	m.checkDepartures(&s)
	return ctx, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.awaited, &cancel)
		cancel(nil)
	}
}

// endWaits cancels the contexts that await rank. The caller holds p.mu.
func (p *peers) endWaits(rank int, cause func() error) {
	for cancel, awaited := range p.awaited {
		if awaited == rank {
			(*cancel)(cause())
		}
	}
}

func (m *Monitor) departureError(d membership.Departure) *errs.RankError {
	if d.Shrinking {
		return m.Blame(d.Rank, errShrinking)
	}
	return m.Blame(d.Rank, errLeft)
}

// checkDepartures ends the waits for ranks that have departed.
func (m *Monitor) checkDepartures(s *membership.State) {
	m.peers.mu.Lock()
	defer m.peers.mu.Unlock()
	for _, d := range s.Departures {
		m.peers.endWaits(d.Rank, func() error { return m.departureError(d) })
	}
}

// deserter returns an error if a rank departed without entering the running collective, or nil.
func (m *Monitor) deserter(s *membership.State) *errs.RankError {
	for _, d := range s.Departures {
		if d.Collectives < m.Progress.running() {
			return m.departureError(d)
		}
	}
	return nil
}

func hasLeft(s *membership.State, rank int) bool {
	return slices.ContainsFunc(s.Departures, func(d membership.Departure) bool { return d.Rank == rank && !d.Shrinking })
}

// blameStoreHost attributes the failure of an embedded store to the peer that runs it. It returns nil if
// there is no such peer in the group.
func (m *Monitor) blameStoreHost(s *membership.State, cause error) *errs.RankError {
	host := m.gen.StoreHost()
	if host < 0 || m.gen.Members[m.gen.Self].HostsStore || hasLeft(s, host) {
		return nil
	}
	return m.Blame(host, fmt.Errorf("%w: it runs the embedded store: %w", transport.ErrPeerLost, cause))
}

// explain looks for the cause of a failed connection to rank, and returns nil if it finds none. A peer
// that closed the connection without leaving has aborted the group, so explain waits for its reason.
func (m *Monitor) explain(ctx context.Context, rank int, closed bool) *errs.RankError {
	timeout := PublishTimeout
	if closed {
		timeout += m.cfg.PeerTimeout + m.cfg.PeerTimeout/5 // until a silent store counts as unreachable
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for ctx.Err() == nil {
		s := m.gen.State()
		if e := m.deserter(&s); e != nil {
			return e
		}
		if hasLeft(&s, rank) {
			return m.Blame(rank, errLeft)
		}
		if s.StoreErr != nil {
			m.awaitPings(ctx)
			return nil
		}
		if e := m.investigate(ctx, &s, rank, closed); e != nil || !closed {
			return e
		}
	}
	return nil
}

// investigate asks the store whether rank has left or, if the store is disconnected, checks its host.
// If wait is set, it pauses before it returns nil.
func (m *Monitor) investigate(ctx context.Context, s *membership.State, rank int, wait bool) *errs.RankError {
	ctx, cancel := context.WithTimeout(ctx, PublishTimeout)
	defer cancel()
	if m.askHasLeft(ctx, rank) {
		return m.Blame(rank, errLeft)
	}
	if e := m.blameStoreHost(s, rendezvous.ErrUnreachable); e != nil && !m.gen.Store().Connected() &&
		errors.Is(m.Ping(ctx, e.Rank), transport.ErrPeerClosed) {
		return e
	}
	if wait {
		select {
		case <-s.Changed:
		case <-ctx.Done():
		}
	}
	return nil
}

// askHasLeft reports whether the store confirms that rank has left. It gives up if the store disconnects,
// since a dying process may close its data connections before those of its embedded store.
func (m *Monitor) askHasLeft(ctx context.Context, rank int) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answer := make(chan bool, 1)
	go func() {
		left, _ := m.gen.HasLeft(ctx, rank) // an error leaves the question open
		answer <- left
	}()
	for m.gen.Store().Connected() {
		select {
		case left := <-answer:
			return left
		case <-time.After(PublishTimeout / 50):
		}
	}
	cancel()
	return <-answer
}

// Ping calls [DataPlane.Ping].
func (m *Monitor) Ping(ctx context.Context, rank int) error {
	if plane := m.plane.Load(); plane != nil {
		return (*plane).Ping(ctx, rank)
	}
	return transport.ErrNotSupported
}

// pingsPerPoll limits the round-robin pings, and thereby the load in a large group.
const pingsPerPoll = 4

// pingPeers replaces the store's failure detection for an operation that has stalled. It pings the
// ranks that the operation waits for and, since those may be blocked too, the others in turn.
func (m *Monitor) pingPeers(s *membership.State, waited time.Duration) {
	p := &m.peers
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.pinging == nil {
		p.pinging, p.gone, p.cursor = map[int]chan struct{}{}, map[int]bool{}, m.gen.Self
		level := slog.LevelWarn
		if m.gen.Store().Embedded { // normal once its rank has finished
			level = slog.LevelInfo
		}
		m.cfg.Logger.Log(m.ctx, level, "the store is unavailable; pinging peers to detect failures", "rank", m.gen.Self, "cause", s.StoreErr)
	}
	ranks := append(slices.Collect(maps.Values(p.awaited)), m.WaitingFor())
	for i := 0; i < pingsPerPoll && waited > m.cfg.PeerTimeout/10; i++ {
		if p.cursor = (p.cursor + 1) % len(m.gen.Members); !p.gone[p.cursor] {
			ranks = append(ranks, p.cursor)
		}
	}
	for _, rank := range ranks {
		if rank >= 0 && rank != m.gen.Self && p.pinging[rank] == nil && !hasLeft(s, rank) {
			p.pinging[rank] = make(chan struct{})
			m.tasks.Go(func() { m.checkPeer(rank) })
		}
	}
}

// checkPeer aborts the group if rank does not respond within the peer timeout while the same operation
// is running. A rank that no longer listens matters only if its connection is awaited.
func (m *Monitor) checkPeer(rank int) {
	operation := m.Progress.id()
	responded, err := m.pingPatiently(rank)
	if !responded && m.Progress.id() == operation {
		m.Publish(m.Blame(rank, fmt.Errorf("%w: no response to pings for %v (RINGO_PEER_TIMEOUT)", transport.ErrPeerLost, m.cfg.PeerTimeout)))
	}
	p := &m.peers
	p.mu.Lock()
	defer p.mu.Unlock()
	p.gone[rank] = errors.Is(err, transport.ErrPeerClosed)
	if p.gone[rank] {
		p.endWaits(rank, func() error {
			return m.Blame(rank, fmt.Errorf("%w or %w: it no longer accepts connections", errs.ErrPeerLeft, transport.ErrPeerLost))
		})
	}
	close(p.pinging[rank])
	delete(p.pinging, rank)
}

// pingPatiently spreads the peer timeout over several attempts, so that a suspension costs only one.
func (m *Monitor) pingPatiently(rank int) (responded bool, err error) {
	const attempts = 4
	for i := 0; i < attempts && !responded; i++ {
		ctx, cancel := context.WithTimeout(m.ctx, m.cfg.PeerTimeout/attempts)
		err = m.Ping(ctx, rank)
		if responded = err == nil || errors.Is(err, transport.ErrPeerClosed) || errors.Is(err, transport.ErrNotSupported); !responded {
			<-ctx.Done()
		}
		cancel()
	}
	return responded, err
}

// awaitPings waits for the pings in progress, one of which may be about to find the failed rank.
func (m *Monitor) awaitPings(ctx context.Context) {
	m.peers.mu.Lock()
	pings := slices.Collect(maps.Values(m.peers.pinging))
	m.peers.mu.Unlock()
	for _, done := range pings {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
}
