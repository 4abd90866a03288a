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
	awaited map[*context.CancelCauseFunc]int // the rank of each active call of Await

	replacesStore bool // pingPeers has been called

	// The maps are nil until the first ping.
	pinging map[int]chan struct{} // by rank; closed when the ping ends
	gone    map[int]bool          // the ranks that no longer listened at their latest ping
	cursor  int                   // the rank that the round-robin pings reached last
}

// endWaits cancels the contexts that await rank. It calls cause only if there are any. The caller holds
// p.mu.
func (p *peers) endWaits(rank int, cause func() error) {
	for cancel, awaited := range p.awaited {
		if awaited == rank {
			(*cancel)(cause())
		}
	}
}

// Await returns a context that is canceled with a *errs.RankError if rank leaves or calls Shrink. A rank
// that is only closing may still deliver messages. Collectives learn of it through blameDeparted.
func (m *Monitor) Await(ctx context.Context, rank int) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	p := &m.peers
	p.mu.Lock()
	if p.awaited == nil {
		p.awaited = map[*context.CancelCauseFunc]int{}
	}
	p.awaited[&cancel] = rank
	p.mu.Unlock()

	// From now on, follow sees this wait. The rank may have departed earlier, however.
	state := m.gen.State()
	m.checkDepartures(&state)

	return ctx, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.awaited, &cancel)
		cancel(nil)
	}
}

func (m *Monitor) departureError(d membership.Departure) *errs.RankError {
	if d.Shrinking {
		return m.Blame(d.Rank, errShrinking)
	}
	return m.Blame(d.Rank, errLeft)
}

// checkDepartures ends the waits for ranks that have departed.
func (m *Monitor) checkDepartures(state *membership.State) {
	m.peers.mu.Lock()
	defer m.peers.mu.Unlock()
	for _, d := range state.Departures {
		if !d.Closing {
			m.peers.endWaits(d.Rank, func() error { return m.departureError(d) })
		}
	}
}

// blameDeparted returns an error if a rank departed without entering the running collective, or nil. A
// rank that departed after it has done its part is no obstacle.
func (m *Monitor) blameDeparted(state *membership.State) *errs.RankError {
	for _, d := range state.Departures {
		if d.Collectives < m.Ops.Running() {
			return m.departureError(d)
		}
	}
	return nil
}

// hasLeft reports whether rank has closed the group. A rank that is closing or in Shrink has not.
func hasLeft(state *membership.State, rank int) bool {
	return slices.ContainsFunc(state.Departures, func(d membership.Departure) bool {
		return d.Rank == rank && d.Final()
	})
}

// blameStoreHost attributes the failure of an embedded store to the peer that runs it. It returns nil if
// there is no such peer in the group.
func (m *Monitor) blameStoreHost(state *membership.State, cause error) *errs.RankError {
	host := m.storeHost
	hostIsPeer := host >= 0 && !m.gen.Members[m.gen.Self].HostsStore
	if !hostIsPeer || hasLeft(state, host) {
		return nil
	}
	return m.processError(host, fmt.Errorf("%w: it runs the embedded store: %w", transport.ErrPeerLost, cause))
}

// explain looks for the cause of a failed connection to rank, and returns nil if it finds none.
//
// A peer that closed the connection without leaving has aborted the group. If peerClosed is set, explain
// therefore keeps looking until the peer's reason arrives, which stops the monitor and cancels ctx.
func (m *Monitor) explain(ctx context.Context, rank int, peerClosed bool) *errs.RankError {
	timeout := PublishTimeout
	if peerClosed {
		timeout += m.cfg.PeerTimeout + m.cfg.PeerTimeout/5 // until a silent store counts as unreachable
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	for ctx.Err() == nil {
		state := m.gen.State()
		if e := m.blameDeparted(&state); e != nil {
			return e
		}
		if hasLeft(&state, rank) {
			return m.Blame(rank, errLeft)
		}
		if state.StoreErr != nil {
			m.awaitPings(ctx)
			return nil
		}

		if e := m.investigate(ctx, &state, rank, peerClosed); e != nil {
			return e
		}
		if !peerClosed {
			break
		}
	}
	return nil
}

// investigate asks the store whether rank has left or, if the store is disconnected, checks its host.
// If wait is set and it finds nothing, it waits for news from the store, for at most PublishTimeout.
func (m *Monitor) investigate(ctx context.Context, state *membership.State, rank int, wait bool) *errs.RankError {
	ctx, cancel := context.WithTimeout(ctx, PublishTimeout)
	defer cancel()

	left, err := m.askHasLeft(ctx, rank)
	if left {
		return m.Blame(rank, errLeft)
	}

	// The store's rank may have left or aborted the group just before it stopped the store. The state then
	// shows that, followed by the loss of the store.
	storeStopped := errors.Is(err, rendezvous.ErrLost)

	// A lost store connection proves nothing by itself, but it does if the store's rank no longer listens.
	hostErr := m.blameStoreHost(state, rendezvous.ErrUnreachable)
	if hostErr != nil && !storeStopped && !m.gen.Store().Connected() {
		if err := m.Ping(ctx, hostErr.Rank); errors.Is(err, transport.ErrPeerClosed) {
			return hostErr
		}
	}

	if wait || storeStopped {
		select {
		case <-state.Changed:
		case <-ctx.Done():
		}
	}
	return nil
}

// askHasLeft reports whether the store confirms that rank has left. It gives up if the store disconnects,
// since a dying process may close its data connections before those of its embedded store.
func (m *Monitor) askHasLeft(ctx context.Context, rank int) (left bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		left, err = m.gen.HasLeft(ctx, rank)
	}()

	const checkInterval = PublishTimeout / 50
	for m.gen.Store().Connected() {
		select {
		case <-answered:
			return left, err
		case <-time.After(checkInterval):
		}
	}
	cancel()
	<-answered
	return left, err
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

// pingPeers replaces the store's failure detection for an operation that has stalled. It pings peer,
// which may be -1, the other ranks that are awaited and, since those may be blocked too, the others in turn.
func (m *Monitor) pingPeers(state *membership.State, peer int, waited time.Duration) {
	p := &m.peers
	p.mu.Lock()
	defer p.mu.Unlock()

	if !p.replacesStore {
		p.replacesStore = true
		p.cursor = m.gen.Self // so that the ranks do not all start with the same peer
		m.logStoreUnavailable(state.StoreErr)
	}

	ranks := slices.Collect(maps.Values(p.awaited))
	ranks = append(ranks, peer)
	if waited > m.cfg.PeerTimeout/10 { // a short wait does not justify the load
		for range pingsPerPoll {
			p.cursor = (p.cursor + 1) % len(m.gen.Members)
			if !p.gone[p.cursor] {
				ranks = append(ranks, p.cursor)
			}
		}
	}

	m.startPings(state, ranks)
}

// pingSuspects is pingPeers for the ranks that have no lease. The coordinator sees that their processes are
// running, but they cannot announce that they have aborted or closed the group.
func (m *Monitor) pingSuspects(state *membership.State) {
	m.peers.mu.Lock()
	defer m.peers.mu.Unlock()
	m.startPings(state, state.Suspects)
}

// startPings checks those of ranks that are not being checked already. The caller holds m.peers.mu.
func (m *Monitor) startPings(state *membership.State, ranks []int) {
	p := &m.peers
	if p.pinging == nil {
		p.pinging = map[int]chan struct{}{}
		p.gone = map[int]bool{}
	}

	for _, rank := range ranks {
		isPeer := rank >= 0 && rank != m.gen.Self
		if isPeer && p.pinging[rank] == nil && !hasLeft(state, rank) {
			p.pinging[rank] = make(chan struct{})
			m.tasks.Go(func() { m.checkPeer(rank) })
		}
	}
}

func (m *Monitor) logStoreUnavailable(cause error) {
	level := slog.LevelWarn
	if m.gen.Store().Embedded { // normal once its rank has finished
		level = slog.LevelInfo
	}
	m.log.Log(m.ctx, level, "the store is unavailable; pinging peers to detect failures", "cause", cause)
}

// checkPeer aborts the group if rank does not respond within the peer timeout while the same operation
// is running. A rank that no longer listens may have left in good order, so it matters only if it
// is awaited.
func (m *Monitor) checkPeer(rank int) {
	name, seq := m.Ops.Operation()
	err := m.pingPatiently(rank)
	nameNow, seqNow := m.Ops.Operation()
	if !isConclusive(err) && nameNow == name && seqNow == seq {
		cause := fmt.Errorf("%w: no response to pings for %v (RINGO_PEER_TIMEOUT)", transport.ErrPeerLost, m.cfg.PeerTimeout)
		m.Publish(m.Blame(rank, cause))
	}

	gone := errors.Is(err, transport.ErrPeerClosed)
	if gone {
		(*m.plane.Load()).PeerGone(rank, errGone) // only an attached monitor pings
	}

	p := &m.peers
	p.mu.Lock()
	defer p.mu.Unlock()
	p.gone[rank] = gone
	if gone {
		p.endWaits(rank, func() error { return m.Blame(rank, errGone) })
	}

	close(p.pinging[rank])
	delete(p.pinging, rank)
}

// pingPatiently pings rank until the result is conclusive or the peer timeout has passed. It spreads
// that time over several attempts, so that a suspension costs only one.
func (m *Monitor) pingPatiently(rank int) error {
	const attempts = 4
	var err error
	for range attempts {
		ctx, cancel := context.WithTimeout(m.ctx, m.cfg.PeerTimeout/attempts)
		err = m.Ping(ctx, rank)
		if isConclusive(err) {
			cancel()
			break
		}
		<-ctx.Done() // an attempt that fails at once must still use up its share of the time
		cancel()
	}
	return err
}

// isConclusive reports whether a ping that returned err needs no further attempt: the peer answered, it
// no longer listens, or the transport cannot ping.
func isConclusive(err error) bool {
	return err == nil || errors.Is(err, transport.ErrPeerClosed) || errors.Is(err, transport.ErrNotSupported)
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
