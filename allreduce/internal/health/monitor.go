// Package health decides which error the ranks of a group return after a failure, so that all return the same
// one. It also applies timeouts to operations, and finds the straggler, which is the rank that the others are
// waiting for. It does not detect failed processes itself, but reads their states from package membership.
//
// The store is the key-value service that the ranks share. Related groups are those that derive from one call
// of Join, through Split, Sub, Shrink or Grow. docs/internals/architecture.md defines the other terms.
//
// A [Monitor] decides which error was first, and connects these components:
//
//	roster    names ranks and calls
//	blamer    attributes an error to a rank
//	latch     holds the first error
//	peers     turns the states of the awaited ranks into errors
//	relay     passes the first failure on, so that the peers do not depend on the store to learn of it
//	watchdog  has the clocks of the waiting operations
//	inquiry   asks the other ranks why a call is slow, and finds the straggler
//	closer    delivers the data of a closing rank and compares its calls
package health

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/transport"
)

// PublishTimeout is how long a failing rank waits to learn whether another rank failed first. Its own
// error is published even if the store takes longer.
const PublishTimeout = 500 * time.Millisecond

// ExpiryTimeout bounds the time that Monitor.Expire needs to query the ranks, publish the result and relay it.
const ExpiryTimeout = 2 * time.Second

// Config holds the fields of allreduce.Config with the same names. OpTimeout and WarnAfter are disabled
// unless they are positive.
type Config struct {
	PeerTimeout, OpTimeout, WarnAfter time.Duration
	Logger                            *slog.Logger
	// Name is the name of the group. Number is the one that Split has reserved for a subgroup, and otherwise 0;
	// see [Related.Numbers].
	Name   string
	Number int
	// OnTimeout, if not nil, receives the launch rank of the straggler when a timeout has aborted the group, unless that
	// is this process. It is called before the operations return.
	OnTimeout func(straggler int)
	// Related is shared by the groups that derive from one call of Join. It may be nil.
	Related *Related
}

// A DataPlane runs the group's operations. Its methods must be safe for concurrent use.
type DataPlane interface {
	// Interrupt makes running and later operations return err.
	Interrupt(err error)
	// PeerGone reports that rank has exited or closed the group. A collective that needs it in shared memory
	// then returns a *transport.OpError that wraps err.
	PeerGone(rank int, err error)
}

// A Monitor holds the health of one rank's group. It is safe for concurrent use.
//
//	 New    +------------+   Attach   +----------+
//	------> | connecting | ---------> | watching |
//	        +------------+            +----------+
//	              |                        |
//	              +------- setError -------+
//	                          |
//	                          v
//	                     +---------+   failed:   any rank called Fail or Publish, or the store
//	                     | stopped |             reports a lost lease or an eviction
//	                     +---------+   replaced: the store has the next generation
//	                                   closed:   this rank called Close
//
// The watchdog runs from Attach until the monitor stops. Stopping is final, and the first error stays the
// cause. The goroutine follow runs longer, from New until Close or until the group is replaced. It answers
// status queries, which a rank that waits in Shrink may post after the group has been aborted.
//
// All ranks should stop with the same error. Suppose that rank 2 crashes, and that ranks 1 and 3 both lose
// their connections to it. Neither returns its own error at once. Each sends it to the store, which keeps only
// the first, and every rank then stops with the error that it reads back. Before a rank stops, it also relays
// the error directly to some peers, in case they cannot reach the store (see relay.go):
//
//	Fail --> Attribute, explain --> Publish --> store --> follow, on every rank --> relayAndStop
//	                                   |                                             ^   ^   |
//	                                   +--------- the store does not answer ---------+   |   |
//	                                                                                     |   |
//	                                            heedRelay, on other ranks ---------------+ <-+
type Monitor struct {
	// Ops is the log of the group's operations. The monitor only reads it.
	Ops record.Log

	// The exported methods of these components are those of the monitor.
	*blamer
	latch
	peers

	relay    relay
	watchdog watchdog
	inquiry  inquiry
	closer   closer

	cfg       Config
	gen       *membership.Generation
	plane     atomic.Pointer[DataPlane] // nil while connecting
	tasks     sync.WaitGroup            // the goroutines that Close waits for
	stopping  sync.Once                 // see setError
	expiring  atomic.Bool               // Expire has been called
	gaveUp    atomic.Int64              // an observe.Time; see SetGaveUp
	onRelated atomic.Pointer[func()]    // see OnRelatedAbort

	lifetime context.Context // canceled by Close
	finish   context.CancelFunc
}

// New starts monitoring gen. The caller must call Close.
func New(gen *membership.Generation, cfg Config) *Monitor {
	if cfg.Related == nil {
		cfg.Related = new(Related)
	}
	m := &Monitor{cfg: cfg, gen: gen}
	m.init()
	m.lifetime, m.finish = context.WithCancel(context.Background())
	m.blamer = &blamer{roster: newRoster(gen, &cfg), ops: &m.Ops, peerTimeout: cfg.PeerTimeout}
	m.peers = peers{blame: m.blamer, detector: gen}

	m.relay = relay{self: gen.Self, size: len(gen.Members), timeout: cfg.PeerTimeout, hostsStore: gen.Store().Serves, send: gen.Relay}
	m.relay.init()

	m.inquiry = inquiry{
		blamer:    m.blamer,
		ctx:       m.ctx,
		board:     gen,
		related:   cfg.Related,
		status:    m.status,
		abort:     m.Publish,
		reporting: progress.NewMutex(),
	}
	m.watchdog = watchdog{blamer: m.blamer, cfg: &m.cfg, latch: &m.latch, peers: &m.peers, abort: m.Publish, inquiry: &m.inquiry}
	m.closer = closer{blamer: m.blamer, latch: &m.latch, aborter: m, cfg: &m.cfg, gen: gen, peers: &m.peers, inquiry: &m.inquiry}

	gen.ReportHistory(m.RecentHistory)
	cfg.Related.add(m)
	m.tasks.Go(m.follow)
	return m
}

// Attach ends the bootstrap phase and starts watching the operations of plane, which runs on host.
func (m *Monitor) Attach(plane DataPlane, host transport.Host) {
	m.plane.Store(&plane)
	m.connected.Store(true)
	m.heedRelay()

	interval := pollInterval(&m.cfg, host)
	m.closer.interval = interval
	m.tasks.Go(func() { m.watchdog.run(m.ctx, interval) })
}

// WatchMessages applies Config.OpTimeout and Config.WarnAfter to the waits of engine, and passes it the peers' signals.
func (m *Monitor) WatchMessages(engine MessageEngine) {
	m.watchdog.engine.Store(&engine)
	m.passSignals(m.gen.State().Signals)
}

// passSignals hands signals to the engine, if there is one yet. It does so on new goroutines, because the
// caller must not block on the engine's lock.
func (m *Monitor) passSignals(signals []membership.Signal) {
	if engine := m.watchdog.engine.Load(); engine != nil {
		for _, s := range signals {
			m.tasks.Go(func() { (*engine).HandleSignal(s.Rank, s.Closing) })
		}
	}
}

// Settle runs the steps of Close that come before this rank leaves the group: it compares the rank's calls with
// those of the others, and waits until the rank's data has been delivered. It returns the result of
// Group.Close. flush is like transport.Flusher.Flush, for the collectives. No collective may be running or
// begin later.
//
// After Settle, the monitor ignores further failures, but it interrupts nothing until Close. The rank thus
// keeps its connections open while it records its departure in the store. A peer that sees a connection end can
// then rely on finding the departure there; see membership.Generation.Resolve.
func (m *Monitor) Settle(ctx context.Context, flush func(context.Context) error, messages Messages) error {
	defer m.claim(errs.ErrClosed)
	m.Refresh()
	return m.closer.settle(ctx, flush, messages)
}

// ClosingFor returns the rank that Settle is waiting for, or -1.
func (m *Monitor) ClosingFor() int { return int(m.closer.receiver.Load()) - 1 }

// Close stops the monitor. Unless there was an earlier error, Err then reports errs.ErrClosed.
func (m *Monitor) Close() {
	m.setError(errs.ErrClosed)
	m.cfg.Related.remove(m)
	m.finish()
	m.relay.close()
	m.tasks.Wait()
}

// follow reacts to the state of the generation until the first error, and answers queries until Close.
func (m *Monitor) follow() {
	var lastQuery, lastWarning membership.Notice
	passed := 0 // the number of signals
	for state := range m.gen.States(m.lifetime) {
		if !m.stopped() {
			m.adopt(&state)
		}
		if state.Replaced {
			return
		}

		if notice := state.Notices[membership.Query]; notice != lastQuery {
			lastQuery = notice
			asked := parseQuery(notice.Text)
			m.watchdog.collective.sawQuery(asked)
			m.tasks.Go(func() { m.inquiry.reply(m.lifetime, notice, asked) }) // a slow store must not hold up this loop
		}
		if m.stopped() {
			continue
		}

		m.heedRelay()
		m.heedPeers(&state)
		m.passSignals(state.Signals[passed:])
		passed = len(state.Signals)

		if warning := state.Notices[membership.Warning]; warning != lastWarning {
			lastWarning = warning
			m.log.Warn(warning.Text)
		}
	}
}

// heedPeers ends the operations that need a rank that is absent or silent in state.
func (m *Monitor) heedPeers(state *membership.State) {
	m.endWaits(state)
	for _, f := range state.Findings {
		if plane := m.plane.Load(); plane != nil && f.State == membership.Gone {
			(*plane).PeerGone(f.Rank, errGone)
		}
	}
	if e := m.silence(state); e != nil {
		m.tasks.Go(func() { m.Publish(e) }) // which waits for follow
	}
}

// heedRelay begins to abort the group if a peer has relayed a failure to this rank. It does not block. A rank
// that is still connecting ignores relayed failures and heeds only the store, so that the bootstrap has the
// same outcome on all ranks.
func (m *Monitor) heedRelay() {
	n := m.gen.State().Relayed
	if n == nil || !m.connected.Load() {
		return
	}

	if !n.Recorded { // the sender may be the only rank that cannot reach the store
		m.gen.Abort(n.Abort)
	}
	e := m.abortError(&n.Abort)
	m.relay.start(*n, e, func() {
		if state := m.gen.State(); state.StoreErr == nil && m.gen.Store().Connected() {
			m.AwaitAbort(PublishTimeout)
		}
		m.relayAndStop(*n, e)
	})
}

// Refresh brings Err up to date with what the generation has already observed.
func (m *Monitor) Refresh() {
	state := m.gen.State()
	m.adopt(&state)
}

// adopt stops the monitor if state implies an error.
func (m *Monitor) adopt(state *membership.State) {
	e := m.impliedError(state)
	switch {
	case e == nil:
	case state.Evicted, state.Replaced: // this concerns only this rank
		m.setError(e)
	case state.Abort != nil:
		m.relayAndStop(membership.Relayed{Abort: *state.Abort, Recorded: true}, e)
	default:
		m.relayAndStop(membership.Relayed{Abort: m.newAbort(e, membership.Reported)}, e)
	}
}

// setError records err unless there is an earlier error, interrupts the running operation and returns
// the first error.
func (m *Monitor) setError(err error) error {
	first := m.claim(m.withOperation(err))
	m.stopping.Do(func() { m.reportTimeout(first) })
	m.release(func(err error) {
		if plane := m.plane.Load(); plane != nil {
			(*plane).Interrupt(err)
		}
	})
	return first
}

// relayAndStop passes a failure on to some peers, waits briefly for their confirmation, and then stops the
// monitor. n is the failure in the form that peers receive, and e is the same failure as this rank's error. If
// this rank is already relaying an earlier failure, it does not relay n.
//
// The monitor stops with the failure that the store has recorded, if this rank knows it, and otherwise with the
// first failure that this rank has learned of. relayAndStop returns the monitor's error.
func (m *Monitor) relayAndStop(n membership.Relayed, e *errs.RankError) error {
	first := e
	if !m.stopped() && m.connected.Load() {
		m.heedRelay() // follow may not have seen it yet, and its sender must not be blamed
		relayed := m.relay.start(n, e, nil)
		<-relayed.confirmed.Done()
		first = relayed.err
	}
	if n.Recorded { // the store decides which failure was first
		return m.setError(e)
	}

	// The store may have answered meanwhile.
	if state := m.gen.State(); state.Abort != nil {
		return m.setError(m.abortError(state.Abort))
	}
	return m.setError(first)
}

// Publish aborts the group on all ranks and returns the first error that any rank published.
func (m *Monitor) Publish(e *errs.RankError) error {
	return m.publish(e, membership.Reported, time.Now())
}

// publish is Publish with the kind of abort that the store records, for a failure at the given time.
func (m *Monitor) publish(e *errs.RankError, kind membership.AbortKind, failedAt time.Time) error {
	// There is nothing to publish after an earlier error, which setError then returns, or without peers.
	state := m.gen.State()
	m.adopt(&state)
	if m.stopped() || len(m.gen.Members) == 1 {
		return m.setError(e)
	}

	if mismatch := m.mismatchBehind(e, &state); mismatch != nil {
		e = m.Attribute(mismatch)
		kind = membership.Reported
	}
	m.gen.Abort(m.newAbort(e, kind))
	if state.StoreErr != nil { // no answer is to be expected
		if m.mayHaveAborted(&state, e) { // then its reason is on the way
			m.AwaitAbort(PublishTimeout)
		}
		return m.relayAndStop(membership.Relayed{Abort: m.newAbort(e, kind)}, e)
	}

	// Wait for follow to adopt the error that won, which may be another rank's.
	wait := PublishTimeout
	if !m.gen.Store().Connected() { // only a peer can tell, which it could have done since the failure
		wait -= time.Since(failedAt)
	}
	m.AwaitAbort(wait)

	// If the store or a peer has answered, e is ignored.
	if kind.IsOfLink() {
		e = m.rankError(e.Rank, e.Stage, fmt.Errorf("%w; the store is also unreachable, so this host's network may be down", e.Err))
	}
	return m.relayAndStop(membership.Relayed{Abort: m.newAbort(e, kind)}, e)
}

// mismatchBehind checks whether e is only the symptom of mismatched calls. For example, a peer that called a
// different collective may have completed it and closed the group, so that this rank sees ErrPeerLeft. It
// compares this rank's calls with those of the first rank that closed, and returns the mismatch or nil. It may
// update state.
func (m *Monitor) mismatchBehind(e *errs.RankError, state *membership.State) error {
	peerLeft := errors.Is(e, errs.ErrPeerLeft)
	if !peerLeft && !maySignalMismatch(e) {
		return nil
	}

	// A closing rank stores its history before its departure. Resolve reads the departure directly, however, so
	// state may not have the history yet. Wait for it.
	if peerLeft && state.Peer(e.Rank) == membership.Left && m.connected.Load() {
		ctx, cancel := context.WithTimeout(m.ctx, PublishTimeout)
		defer cancel()
		*state = m.gen.AwaitStore(ctx, hasFirstHistory)
	}
	return m.findMismatchWithClosed(state)
}

// mayHaveAborted reports whether the peer that e blames may be healthy, and have merely reacted to an earlier
// abort. After an abort, a healthy rank closes its connections or exits, which looks like a lost or departed
// peer.
func (m *Monitor) mayHaveAborted(state *membership.State, e *errs.RankError) bool {
	blamesPeer := e.Rank >= 0 && e.Rank != m.gen.Self
	disappeared := errors.Is(e, transport.ErrPeerLost) || errors.Is(e, errs.ErrPeerLeft)
	return blamesPeer && disappeared && state.Peer(e.Rank) != membership.Left
}

// Fail aborts the group because the running operation or the bootstrap failed with err, and returns
// the group's first error. The caller must close its connections only afterward.
func (m *Monitor) Fail(ctx context.Context, err error) error {
	if maySignalMismatch(err) && m.connected.Load() {
		// A truncated or unexpected message suggests mismatched calls. Give the peer, or a comparison of the ranks'
		// histories, time to publish an error that describes both calls.
		var comparing sync.WaitGroup
		defer comparing.Wait() // a rank that has left does not reply, but the abort below ends the query
		comparing.Go(m.inquiry.compareCalls)
		m.AwaitAbort(PublishTimeout)
	}
	if errors.Is(err, context.DeadlineExceeded) && m.expiring.Load() {
		m.AwaitAbort(ExpiryTimeout) // another call with this deadline is about to name the straggler
	}

	e := m.Attribute(err)
	blamesPeer := e.Rank >= 0 && e.Rank != m.gen.Self
	_, alreadyAttributed := errors.AsType[*errs.RankError](err)
	if !blamesPeer || alreadyAttributed || m.stopped() {
		return m.Publish(e)
	}

	// The connection to the peer has failed, but the peer may only have reacted to another rank's departure or
	// abort. Look for that cause before blaming the peer.
	ctx, cancel := m.Bind(ctx)
	defer cancel()
	failedAt := time.Now()
	peerClosed := errors.Is(err, transport.ErrPeerClosed)
	if cause := m.explain(ctx, e.Rank, peerClosed); cause != nil {
		return m.Publish(cause)
	}

	// Both ranks may be alive, with a broken link between them. The next Shrink then tests that link.
	_, fromTransport := errors.AsType[*transport.OpError](err)
	if fromTransport && !peerClosed {
		return m.publish(e, linkFailureKind(err), failedAt)
	}
	return m.publish(e, membership.Reported, failedAt)
}

// linkFailureKind returns the kind of abort for a connection that has failed with err. A kernel resets the connection
// of an exiting process if that has unread data.
func linkFailureKind(err error) membership.AbortKind {
	if errors.Is(err, extension.ErrHungUp) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) {
		return membership.HungUp
	}
	return membership.LinkFailure
}

// Expire is like Fail for a deadline that has passed while its caller was waiting for the latest collective. It
// names the straggler as Config.OpTimeout does.
//
// The delay counts from the start of collective first, the earliest one that the caller has had to wait for. Suppose
// that a barrier with a deadline of 4 s is queued for 3.9 s behind a collective for which rank 2 is late. Rank 1 then
// computes as usual. Rank 1 would seem quiet if the delay were only the 0.1 s for which the barrier has run.
func (m *Monitor) Expire(first uint64) error {
	if m.expiring.Swap(true) { // one query serves all calls
		m.AwaitAbort(ExpiryTimeout)
	}

	waited := m.Ops.SinceStart(first)
	return m.Publish(m.inquiry.timeoutError(m.Ops.Begun(), waited, ErrDeadline, urgentStatusTimeout))
}

// Overdue returns the error for a message whose deadline has passed. It wraps cause, and names the straggler as Expire
// does, but does not abort the group. It returns early if ctx is done.
func (m *Monitor) Overdue(ctx context.Context, wait Wait, cause error) *errs.RankError {
	ctx, cancel := m.Bind(ctx)
	defer cancel()
	return m.inquiry.overdue(ctx, wait, cause, urgentStatusTimeout)
}

// Missed returns the error for the control operation op, which ranks have not called within the given time. It wraps
// cause, and names the straggler. Missed also works in an aborted group.
func (m *Monitor) Missed(op string, ranks []int, waited time.Duration, cause error) *errs.RankError {
	c := m.newCall(peerCall, op, 0, ranks...)
	late := m.inquiry.findStraggler(m.lifetime, c, waited, urgentStatusTimeout)
	return m.blameStuck(late, cause)
}

// Unconnected is like Missed for a rank that has called Shrink or Grow, and that hangs while it connects the next
// generation. That takes no search, because the rank is not waiting for any other.
func (m *Monitor) Unconnected(rank int, cause error) *errs.RankError {
	late := straggler{member: &m.members[rank], reason: "a driver or a device may be hanging"}
	return m.blameStuck(late, cause)
}

// blameStuck returns the error of a control operation that late has delayed.
func (m *Monitor) blameStuck(late straggler, cause error) *errs.RankError {
	if late.member != nil {
		late.reason += "; to continue without a stuck rank, pass this error to Recover or the rank to Shrink"
	}
	e := m.blameStraggler(late, "", cause)
	m.reportTimeout(e)
	return e
}

// UntilExclusion returns a context for a call such as Agree, which waits for all ranks through the store. If m
// belongs to a subgroup, and a parent group is excluding one of its ranks or is waiting in Recover, the context
// is canceled with an *errs.RankError. The call would otherwise keep waiting for the stuck rank. The watchdog
// ends the waits of other calls in the same way, but it does not run in an aborted group, where Agree is still
// allowed. The caller must call stop.
func (m *Monitor) UntilExclusion(ctx context.Context) (_ context.Context, stop func()) {
	if !m.subgroup { // the store does not wait for a rank that is being excluded from the group itself
		return ctx, func() {}
	}

	const interval = 250 * time.Millisecond
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		for sleep.For(ctx, interval) {
			if excluded := m.gen.Excluded(); len(excluded) > 0 {
				cancel(m.Blame(excluded[0], errExcluded))
			}
			if m.gen.Recovering() {
				cancel(m.Blame(-1, errRecovering))
			}
		}
	})

	return ctx, func() {
		cancel(nil)
		watching.Wait()
	}
}

// Collectives returns the number of collectives that this process has begun in all related groups.
func (m *Monitor) Collectives() uint64 { return m.cfg.Related.collectives() }

// Timeouts returns how often a collective or a message of this process has run out of time and looked for the
// straggler, in all related groups.
func (m *Monitor) Timeouts() uint64 { return m.cfg.Related.timeouts.Load() }

// OnRelatedAbort arranges for f to be called whenever another related group calls NotifyRelated, until m is
// closed.
func (m *Monitor) OnRelatedAbort(f func()) { m.onRelated.Store(&f) }

// NotifyRelated tells the other open groups of this process that the group of m has been aborted. It returns
// when their callbacks have.
func (m *Monitor) NotifyRelated() {
	for _, other := range m.cfg.Related.open() {
		if f := other.onRelated.Load(); f != nil && other != m {
			(*f)()
		}
	}
}

// reportTimeout calls Config.OnTimeout if cause is a timeout that names another process.
func (m *Monitor) reportTimeout(cause error) {
	e, ok := errors.AsType[*errs.RankError](cause)
	if !ok || !errors.Is(e, errs.ErrTimeout) || m.cfg.OnTimeout == nil {
		return
	}

	if e.LaunchRank >= 0 && e.Rank != m.gen.Self {
		m.cfg.OnTimeout(e.LaunchRank)
	}
}
