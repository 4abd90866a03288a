package health

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/observe"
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

	Underway bool // Peer has made the matching call, and only the data is missing
	Limited  bool // its context has a deadline
	Polls    bool // it is a TryProbe, or repeats a receive that has ended without a message
	Latest   bool // the program has made no other call with messages in the group since it began to wait
	Idle     bool // it has a context from record.WithIdle

	// Began is when the program began to wait, and Ended is when it gave up. Ended is 0 while a caller is still waiting.
	// If the program polls for the message, all its polls form one wait, from the start of the first to the end of the latest.
	Began, Ended observe.Time

	// Collectives is the number of collectives that the process had begun at the time Began. Comparing it with the
	// current number shows whether the process has gone on working during the wait; see role.
	Collectives uint64
}

// A MessageEngine is what the monitor needs of the point-to-point engine while the group is in use.
type MessageEngine interface {
	// Waits returns the current waits, except those with a context from record.WithIdle.
	Waits() []Wait
	// Awaited returns each message that a caller waits for, or has waited for in vain. It also returns the
	// latest receive from each source that has ended without a message, unless a message has arrived since.
	Awaited() []Wait
	// Calls returns a number that grows whenever the program sends, receives or probes.
	Calls() uint64
	// Wanted returns the Wait.Activity of each peer, or of -1 for any source, that a caller waits for or has polled
	// since the previous call.
	Wanted() map[int]uint64
	// GiveUp ends the unmatched sends and receives of a peer that will make no more calls, and the later receives.
	GiveUp(peer int, cause *errs.RankError)
	// HandleSignal acts on a membership.Signal. It may be called more than once for each.
	HandleSignal(rank int, closing bool)
}

// A watchdog polls the waiting operations of a group. It applies Config.OpTimeout and Config.WarnAfter, and ends
// the operations that need a rank that has departed.
type watchdog struct {
	*blamer
	cfg        *Config
	latch      *latch
	peers      *peers
	abort      func(*errs.RankError) error
	inquiry    *inquiry
	engine     atomic.Pointer[MessageEngine]
	collective collectiveClock
	activity   activityClock

	// These fields belong to run.
	messages  map[uint64]*messageClock // by Wait.ID
	wanted    map[int]*peerClock       // by Wait.Peer
	unchecked time.Duration            // since pollIdle has last had peers checked
	reports   sync.WaitGroup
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
	w.wanted = map[int]*peerClock{}
	w.sinceActivity() // so that the calls before the first tick get a time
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
		w.pollIdle(elapsed)
		w.pollRecovery(w.sinceActivity() <= 2*interval)
		if engine := w.engine.Load(); engine != nil {
			w.pollMessages(*engine, elapsed)
			w.pollPeers(*engine, elapsed)
		}
	}
}

// sinceActivity returns the time since the program last began a collective or used messages in the group. It must be
// called at each poll, because that gives the calls their time; see activityClock. Any goroutine may call it.
func (w *watchdog) sinceActivity() time.Duration {
	calls := w.ops.Begun()
	if engine := w.engine.Load(); engine != nil {
		calls += (*engine).Calls()
	}
	return w.activity.poll(calls)
}

// pollRecovery aborts the group if the program is using it while other ranks are waiting in Recover, on this group or
// on one that it derives from. This rank would otherwise not call Recover, and the others would take it for stuck.
// A subgroup that the program is not using keeps no rank from that call, so it remains usable.
func (w *watchdog) pollRecovery(madeCallsLately bool) {
	if w.peers.detector.Recovering() && (madeCallsLately || w.isWaiting()) {
		w.abort(w.Blame(-1, errRecovering))
	}
}

// isWaiting reports whether the program is in a call on the group.
func (w *watchdog) isWaiting() bool {
	if w.ops.Running() != 0 || len(w.ops.RunningControl()) > 0 {
		return true
	}

	engine := w.engine.Load()
	hasCaller := func(wait Wait) bool { return wait.Ended == 0 }
	return engine != nil && slices.ContainsFunc((*engine).Awaited(), hasCaller)
}

// firstComparison returns the initial value of collectiveClock.compareAfter. Higher ranks wait slightly longer.
// They then usually see the query of a lower rank first, and need not post their own.
func (w *watchdog) firstComparison() time.Duration {
	const delayPerRank = 20 * time.Millisecond
	return time.Second + time.Duration(len(w.members)+w.rank)*delayPerRank
}

// pollCollective checks the running collective, if it was already running at the previous poll. It aborts the
// group if a needed rank has departed or is being excluded, and applies the timeout and the warnings.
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
	if excluded := w.peers.detector.Excluded(); len(excluded) > 0 {
		w.abort(w.Blame(excluded[0], errExcluded))
		return
	}
	w.peers.need(membership.AnyRank, v.waited)
	if w.ops.Idles(seq) { // see pollIdle; the ranks still compare their calls, ever more rarely
		v = verdict{compare: v.compare}
	} else {
		w.peers.check(v.waited, w.ops.WaitingFor(), membership.AnyRank)
	}

	switch {
	case v.expired > 0:
		w.inquiry.reportSlow(seq, v)
	case v.warn || v.compare:
		// A query can take statusTimeout, and polling must continue meanwhile.
		w.reports.Go(func() { w.inquiry.reportSlow(seq, v) })
	}
}

// idleChecksPerTimeout is the number of times within the peer timeout that pollIdle has peers checked.
const idleChecksPerTimeout = 10

// pollIdle makes the detector probe all ranks in turn in two situations: the program has called Group.Done or
// Group.Err, or it waits for work in a collective with a context from Idle. Both can last for hours, so the
// probes are less frequent than for other waits. While the store works, the detector relies on the ranks'
// leases and sends nothing.
func (w *watchdog) pollIdle(elapsed time.Duration) {
	watched := w.latch.watched.Load()
	if !watched && !w.ops.Idles(w.ops.Running()) {
		return
	}

	w.unchecked += elapsed
	if w.unchecked >= w.peerTimeout/idleChecksPerTimeout {
		w.unchecked = 0
		w.peers.detector.Check(membership.AnyRank)
	}
	if !watched {
		return
	}

	// Close the channel of Group.Done, but do not abort the group. A rank that has disappeared may have closed the
	// group properly, and the operations that it completed before must still succeed here. Only an operation that
	// needs the rank aborts the group.
	state := w.peers.detector.State()
	if e := w.peers.disappearance(&state); e != nil {
		w.latch.end(e)
	}
}

// A stall is a wait whose clock has advanced.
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
		if known && c.collectives == collectives && c.activity == wait.Activity {
			stalls = append(stalls, stall{wait, c.advance(elapsed, w.cfg.OpTimeout)})
		} else {
			c = &messageClock{clock: newClock(w.cfg), collectives: collectives, activity: wait.Activity}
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
	for _, s := range stalls {
		if s.warn && !warned[s.Peer] {
			warned[s.Peer] = true
			w.warnOfWait(&state, s.Wait, s.waited)
		}

		// If a collective is running and is subject to the timeout too, let it time out instead of the message. Its
		// error can name the straggler among all ranks.
		if seq := w.ops.Running(); s.expired > 0 && (seq == 0 || w.ops.Idles(seq)) {
			w.abortOnTimeout(engine, s)
			return
		}
	}
}

// abortOnTimeout aborts the group because s has exceeded Config.OpTimeout.
func (w *watchdog) abortOnTimeout(engine MessageEngine, s stall) {
	e := w.inquiry.overdue(w.latch.ctx, s.Wait, timedOutAfter(s.expired), statusTimeout)

	// The message may have arrived during the query.
	isUnchanged := func(wait Wait) bool { return wait.ID == s.ID && wait.Activity == s.Activity }
	if slices.ContainsFunc(engine.Waits(), isUnchanged) {
		w.abort(e)
	}
}

// pollPeers handles the peers that the program is waiting or polling for, and with which no data has moved
// since the previous poll. It makes the detector probe them. If such a peer has called Shrink, or is being
// excluded by Shrink, pollPeers fails the operations that wait for it.
func (w *watchdog) pollPeers(engine MessageEngine, elapsed time.Duration) {
	var awaited []int
	for peer, activity := range engine.Wanted() {
		if c := w.wanted[peer]; c != nil && c.activity == activity {
			awaited = append(awaited, peer)
		} else {
			w.wanted[peer] = &peerClock{activity: activity}
		}
	}
	if len(awaited) == 0 {
		return
	}

	state := w.peers.detector.State()
	excluded := w.peers.detector.Excluded()
	var longest time.Duration
	for _, peer := range awaited {
		c := w.wanted[peer]
		c.quiet += elapsed
		longest = max(longest, c.quiet)
		if rank, ok := w.neededPeer(&state, peer); ok {
			w.peers.need(rank, c.quiet)
		}

		if rank, cause := w.unavailablePeer(&state, excluded, peer); cause != nil {
			if c.shrinking >= membership.CappedTimeout(w.peerTimeout)/20 { // for its last messages to arrive
				engine.GiveUp(peer, w.rankError(rank, w.waitingStage(peer), cause))
			}
			c.shrinking += elapsed
		}
	}
	w.peers.check(longest, awaited...)
}

// neededPeer returns the rank without which a wait for peer cannot complete. For a receive from any source (a
// negative peer), that depends on how many other ranks may still send. With several, no single rank is needed,
// and ok is false. With one, that rank is needed. With none, the result is membership.AnyRank.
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

// unavailablePeer returns a rank and a cause if a wait for peer can no longer complete, because peer has called
// Shrink or is being excluded by it. Otherwise the cause is nil. A receive from any source is affected only if
// that is true of every other rank that has not left, because the ranks that have not called Shrink yet may
// still send.
func (w *watchdog) unavailablePeer(state *membership.State, excluded []int, peer int) (unavailable int, cause error) {
	causeFor := func(rank int) error {
		switch {
		case state.Peer(rank) == membership.Shrinking:
			return errShrinking
		case slices.Contains(excluded, rank):
			return errExcluded
		}
		return nil
	}
	if peer >= 0 {
		return peer, causeFor(peer)
	}

	for rank := range w.members {
		if rank == w.rank || state.Peer(rank) == membership.Left {
			continue
		}
		unavailable = rank
		cause = causeFor(rank)
		if maySend := cause == nil; maySend {
			break
		}
	}
	return unavailable, cause
}

const stallReason = "the peer has not called the matching Send or Recv, or is waiting for another rank"

func (w *watchdog) warnOfWait(state *membership.State, wait Wait, waited time.Duration) {
	peer := "any rank"
	if wait.Peer >= 0 {
		peer = w.Describe(wait.Peer).String()
	}
	text := fmt.Sprintf("%s has been waiting for %s for %v: %s", wait.Name, peer, roundWait(waited), stallReason)

	// Mention the ranks that have closed the group, because that may explain the wait. It is not an error: the
	// workers of a pool, for example, leave one by one.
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
