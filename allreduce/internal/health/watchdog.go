package health

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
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
	// GiveUp ends the waits with the given IDs, unless they have matched meanwhile. Their peers will make no more calls.
	GiveUp(causes map[uint64]error)
	// HandleSignal acts on a membership.Signal. It may be called more than once for each.
	HandleSignal(rank int, closing bool)
}

// A watchdog polls the waiting operations of a group. It applies Config.OpTimeout and Config.WarnAfter, and ends
// the operations that need a rank that has departed.
type watchdog struct {
	*blamer
	cfg        *Config
	peers      *peers
	abort      func(*errs.RankError) error
	reportSlow func(seq uint64, v verdict)
	engine     atomic.Pointer[MessageEngine]
	collective collectiveClock

	// These fields belong to run.
	messages map[uint64]*messageClock // by Wait.ID
	reports  sync.WaitGroup
}

// pollsPerTimeout is the least number of polls within any timeout.
const pollsPerTimeout = 16

// pollInterval returns an interval that is a small fraction of every enabled timeout.
func pollInterval(cfg *Config, host transport.Host) time.Duration {
	const (
		shortest = time.Millisecond
		longest  = 250 * time.Millisecond
	)
	interval := longest * time.Duration(host.Crowding())
	for _, timeout := range []time.Duration{cfg.WarnAfter, cfg.OpTimeout, cfg.PeerTimeout} {
		if timeout > 0 {
			interval = min(interval, timeout/pollsPerTimeout)
		}
	}
	return max(interval, shortest)
}

// run polls until ctx is done.
func (w *watchdog) run(ctx context.Context, interval time.Duration) {
	defer w.reports.Wait()
	w.collective.compareAfter = w.firstComparison() // needs no lock, because only this goroutine uses it
	ticker := time.NewTicker(interval)
	defer ticker.Stop()

	for {
		start := time.Now()
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}

		// A longer gap means that the process was suspended, which is not the operations' fault.
		elapsed := min(time.Since(start), 2*interval)
		w.pollCollective(elapsed)
		if engine := w.engine.Load(); engine != nil {
			w.pollMessages(*engine, elapsed)
		}
	}
}

// firstComparison returns the initial value of collectiveClock.compareAfter. It staggers the ranks, so that
// one status query usually serves all of them.
func (w *watchdog) firstComparison() time.Duration {
	const delayPerRank = 20 * time.Millisecond
	return time.Second + time.Duration(len(w.members)+w.rank)*delayPerRank
}

// pollCollective looks for the reason why a collective is still running at a second or later poll.
func (w *watchdog) pollCollective(elapsed time.Duration) {
	seq := w.ops.Running()
	v := w.collective.poll(w.cfg, seq, elapsed)
	if v.waited == 0 {
		return
	}

	state := w.peers.detector.State()
	if e := w.blameDeparted(&state); e != nil {
		w.abort(e)
		return
	}
	w.peers.need(membership.AnyRank, v.waited)
	w.peers.check(v.waited, w.ops.WaitingFor(), membership.AnyRank)

	switch {
	case v.expired > 0:
		w.reportSlow(seq, v)
	case v.warn || v.compare:
		// A query can take statusTimeout, and polling must continue meanwhile.
		w.reports.Go(func() { w.reportSlow(seq, v) })
	}
}

// A stall is a wait whose peer has not been active since the previous poll.
type stall struct {
	Wait
	verdict
}

// advanceMessages advances the clocks of those of waits that have made no progress since the previous poll.
func (w *watchdog) advanceMessages(waits []Wait, elapsed time.Duration) (stalls []stall) {
	if len(waits) == 0 {
		w.messages = nil
		return nil
	}

	clocks := map[uint64]*messageClock{}
	collectives := w.cfg.Related.collectives()
	for _, wait := range waits {
		c, known := w.messages[wait.ID]
		switch {
		case !known || c.activity != wait.Activity:
			c = &messageClock{clock: newClock(w.cfg), collectives: collectives, activity: wait.Activity}
		case c.collectives != collectives:
			c.clock = newClock(w.cfg)
			c.collectives = collectives
			stalls = append(stalls, stall{Wait: wait})
		default:
			stalls = append(stalls, stall{wait, c.advance(elapsed, w.cfg.OpTimeout)})
		}
		clocks[wait.ID] = c
	}
	w.messages = clocks
	return stalls
}

// pollMessages acts on the waits of engine that have stalled.
func (w *watchdog) pollMessages(engine MessageEngine, elapsed time.Duration) {
	stalls := w.advanceMessages(engine.Waits(), elapsed)
	if len(stalls) == 0 {
		return
	}

	state := w.peers.detector.State()
	warned := map[int]bool{} // by peer, so that many receives from one rank give one warning
	hopeless := map[uint64]error{}
	var longest time.Duration
	var awaited []int
	for _, s := range stalls {
		c := w.messages[s.ID]
		c.quiet += elapsed
		longest = max(longest, c.quiet)
		awaited = append(awaited, s.Peer)
		if rank, ok := w.neededPeer(&state, s.Peer); ok {
			w.peers.need(rank, c.quiet)
		}

		if s.warn && !warned[s.Peer] {
			warned[s.Peer] = true
			w.warnOfWait(&state, s.Wait, s.waited)
		}

		if rank := w.shrinkingPeer(&state, s.Peer); rank >= 0 {
			if c.shrinking >= w.peerTimeout/20 { // for its last messages to arrive
				hopeless[s.ID] = w.waitError(s.Wait, rank, errShrinking)
			}
			c.shrinking += elapsed
		}
		// Leave the timeout to a running collective, whose error can name the straggler among all ranks.
		if s.expired > 0 && w.ops.Running() == 0 {
			w.abort(w.waitError(s.Wait, s.Peer, fmt.Errorf("%w after %v: %s", errs.ErrTimeout, s.expired, stallReason)))
			return
		}
	}

	if len(hopeless) > 0 {
		engine.GiveUp(hopeless)
	}
	w.peers.check(longest, awaited...)
}

// neededPeer returns the rank without which a wait for peer cannot complete. A receive from any source needs only
// the last rank that may still send, or membership.AnyRank if there is none.
func (w *watchdog) neededPeer(state *membership.State, peer int) (needed int, ok bool) {
	if peer >= 0 {
		return peer, true
	}

	needed = membership.AnyRank
	for rank := range w.members {
		switch s := state.Peer(rank); {
		case rank == w.rank, s == membership.Left, s == membership.Gone, s == membership.Silent:
		case needed >= 0:
			return 0, false
		default:
			needed = rank
		}
	}
	return needed, true
}

// shrinkingPeer returns a rank whose call of Shrink leaves a wait for peer without a partner, or -1. Other ranks
// may well have messages to exchange before they follow it.
func (w *watchdog) shrinkingPeer(state *membership.State, peer int) int {
	if peer >= 0 {
		if state.Peer(peer) == membership.Shrinking {
			return peer
		}
		return -1
	}

	shrinking := -1
	for rank := range w.members {
		switch s := state.Peer(rank); {
		case rank == w.rank:
		case s == membership.Shrinking:
			shrinking = rank
		case s != membership.Left:
			return -1
		}
	}
	return shrinking
}

// waitError returns an error that attributes the failure of wait to rank.
func (w *watchdog) waitError(wait Wait, rank int, err error) *errs.RankError {
	e := w.rankError(rank, w.waitingStage(wait.Peer), err)
	e.Op = wait.Name
	e.Seq = wait.Seq
	return e
}

const stallReason = "the peer has not called the matching Send or Recv, or is waiting for another rank"

func (w *watchdog) warnOfWait(state *membership.State, wait Wait, waited time.Duration) {
	peer := "any rank"
	if wait.Peer >= 0 {
		peer = w.Describe(wait.Peer).String()
	}
	text := fmt.Sprintf("%s has been waiting for %s for %v: %s", wait.Name, peer, roundWait(waited), stallReason)

	// The workers of a pool leave one by one, so a departure may explain the wait but is no evidence of a fault.
	var departed []int
	for rank := range w.members {
		if s := state.Peer(rank); s == membership.Closing || s == membership.Left {
			departed = append(departed, rank)
		}
	}
	if len(departed) > 0 {
		text += fmt.Sprintf("; %s closed the group", w.Phrase(departed))
	}
	w.log.Warn(text)
}
