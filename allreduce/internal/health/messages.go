package health

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/transport"
)

// A Wait is a send, receive or probe that a caller waits for.
type Wait struct {
	ID   uint64 // unique within the group on this rank
	Name string // such as "recv"
	Seq  uint64 // the number of the message
	Peer int    // -1 for any source
	// Activity changes whenever data moves between this rank and Peer.
	Activity uint64
}

// A MessageEngine is what the monitor needs of the point-to-point engine while the group is in use.
type MessageEngine interface {
	// Waits returns the current waits.
	Waits() []Wait
	// Listen makes the engine accept connections, even if it has never been used.
	Listen()
}

// WatchMessages applies Config.OpTimeout and Config.WarnAfter to the waits of engine.
func (m *Monitor) WatchMessages(engine MessageEngine) {
	m.messages.Store(&engine)

	state := m.gen.State()
	m.listenIfNeeded(&state)
}

// listenIfNeeded makes the engine answer a closing peer. That peer may be waiting to deliver a buffered
// message, while this rank waits for it in another group. Without the store, closing cannot be announced.
func (m *Monitor) listenIfNeeded(state *membership.State) {
	engine := m.messages.Load()
	closing := slices.ContainsFunc(state.Departures, func(d membership.Departure) bool { return d.Closing })
	peerMayBeClosing := closing || state.StoreErr != nil
	if engine == nil || !peerMayBeClosing {
		return
	}
	if alreadyListening := m.listening.Swap(true); !alreadyListening {
		(*engine).Listen()
	}
}

// messageClocks holds the clock of each Wait, by ID.
type messageClocks map[uint64]messageClock

// A messageClock starts again when a related group begins a collective or the peer is active. A receive
// for a rare message, such as a request to stop, may wait for as long as a healthy job runs.
type messageClock struct {
	clock
	collectives, activity uint64 // when it started
}

// pollMessages advances the clocks of the previous poll by elapsed, acts on them and returns them.
func (m *Monitor) pollMessages(previous messageClocks, elapsed time.Duration) messageClocks {
	engine := m.messages.Load()
	if engine == nil {
		return nil
	}
	waits := (*engine).Waits()

	clocks := messageClocks{}
	collectives := m.cfg.Related.collectives()
	warned := map[int]bool{} // by peer, so that many receives from one rank give one warning
	for _, wait := range waits {
		c, known := previous[wait.ID]
		if !known || c.collectives != collectives || c.activity != wait.Activity {
			clocks[wait.ID] = messageClock{clock: newClock(&m.cfg), collectives: collectives, activity: wait.Activity}
			continue
		}

		v := c.advance(elapsed, m.cfg.OpTimeout)
		clocks[wait.ID] = c
		if v.warn && !warned[wait.Peer] {
			warned[wait.Peer] = true
			m.warnOfWait(wait, v.waited)
		}
		m.checkStoreHostSoon()
		m.handleStalledWait(wait, v)
	}
	return clocks
}

const stallReason = "the peer has not called the matching Send or Recv, or is waiting for another rank"

func (m *Monitor) warnOfWait(wait Wait, waited time.Duration) {
	peer := "any rank"
	if wait.Peer >= 0 {
		peer = m.Describe(wait.Peer).String()
	}
	text := fmt.Sprintf("%s has been waiting for %s for %v: %s", wait.Name, peer, roundWait(waited), stallReason)

	// The workers of a pool leave one by one, so a departure may explain the wait but is no evidence of a fault.
	var departed []int
	for _, d := range m.gen.State().Departures {
		if !d.Shrinking {
			departed = append(departed, d.Rank)
		}
	}
	if len(departed) > 0 {
		text += fmt.Sprintf("; %s closed the group", m.Phrase(departed))
	}
	m.log.Warn(text)
}

// handleStalledWait aborts the group if wait has timed out or cannot complete any more.
func (m *Monitor) handleStalledWait(wait Wait, v verdict) {
	state := m.gen.State()
	shrinking := slices.IndexFunc(state.Departures, func(d membership.Departure) bool { return d.Shrinking })

	// Leave the timeout to a running collective, whose error can name the straggler among all ranks.
	expired := v.expired > 0 && m.Ops.Running() == 0

	switch {
	case shrinking >= 0 && v.waited >= PublishTimeout: // enough for its last messages to arrive
		m.Publish(m.departureError(state.Departures[shrinking]))
	case expired:
		e := m.rankError(wait.Peer, "", fmt.Errorf("%w after %v: %s", errs.ErrTimeout, v.expired, stallReason))
		e.Op = wait.Name
		e.Seq = wait.Seq
		e.Stage = m.waitingStage(wait.Peer)
		m.Publish(e)
	case state.StoreErr != nil:
		m.pingPeers(&state, wait.Peer, v.waited)
	default:
		m.pingSuspects(&state)
	}
}

// waitingStage returns errs.RankError.Stage for a wait for peer, which may be -1.
func (m *Monitor) waitingStage(peer int) string {
	if peer < 0 {
		return fmt.Sprintf("rank %d was waiting for any rank", m.self())
	}
	return fmt.Sprintf("rank %d was waiting for rank %d", m.self(), m.LaunchRank(peer))
}

// PeerLeft returns the error for an operation that needs rank, which has closed the group.
func (m *Monitor) PeerLeft(rank int) *errs.RankError { return m.rankError(rank, "", errLeft) }

// AwaitClosing waits until rank has begun to close the group, has left it, or ctx is done.
func (m *Monitor) AwaitClosing(ctx context.Context, rank int) {
	ctx, cancel := m.Await(ctx, rank) // which also works without the store
	defer cancel()

	for ctx.Err() == nil {
		state := m.gen.State()
		if slices.ContainsFunc(state.Departures, func(d membership.Departure) bool { return d.Rank == rank }) {
			return
		}
		select {
		case <-state.Changed:
		case <-ctx.Done():
		}
	}
}

// ConfirmDeparture is for a rank that has refused or closed a connection before using it. It returns an
// error that wraps errs.ErrPeerLeft if that rank has left, or if there is no store that could tell.
func (m *Monitor) ConfirmDeparture(ctx context.Context, rank int) error {
	// Ask repeatedly, because a closing rank abandons its dials just before it stores its departure.
	const attempts = 10
	ctx, cancel := context.WithTimeout(ctx, PublishTimeout)
	defer cancel()

	for ctx.Err() == nil {
		state := m.gen.State()
		if hasLeft(&state, rank) {
			return m.PeerLeft(rank)
		}

		storeLeft := hasLeft(&state, m.storeHost) && !m.gen.Store().Connected()
		left, _ := m.askHasLeft(ctx, rank) // an error leaves the question open
		switch {
		case left:
			return m.PeerLeft(rank)
		case state.StoreErr != nil, storeLeft:
			return m.rankError(rank, "", errGone)
		}
		sleep.For(ctx, PublishTimeout/attempts)
	}
	return nil
}

// errGone describes a rank whose departure cannot be told from its failure.
var errGone = fmt.Errorf("%w or %w: it no longer accepts connections", errs.ErrPeerLeft, transport.ErrPeerLost)
