// Package health detects the failures of one group and settles on the error that all its ranks return.
//
// A [Monitor] follows the group's generation in the store for aborts and departures, watches running
// operations for stragglers and mismatched calls, and pings the peers while the store is unavailable. It
// relays the first failure to the peers, so that they do not depend on the store to learn of it.
package health

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// PublishTimeout is how long a failing rank waits to learn whether another rank failed first. Its own
// error is published even if the store takes longer.
const PublishTimeout = 500 * time.Millisecond

// Config holds the fields of allreduce.Config with the same names. OpTimeout and WarnAfter are disabled
// unless they are positive.
type Config struct {
	PeerTimeout, OpTimeout, WarnAfter time.Duration
	Logger                            *slog.Logger
	// Name is the name of the group. Number is the one that Split has reserved for a subgroup, and otherwise 0;
	// see [Related.Numbers].
	Name   string
	Number int
	// OnTimeout, if not nil, receives the launch rank for which this process was waiting when a timeout aborted
	// the group. It is called before the operations return.
	OnTimeout func(awaited int)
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
	// Ping is like transport.Pinger.Ping, and may return transport.ErrNotSupported.
	Ping(ctx context.Context, rank int) error
	// SendNotice passes notice to the [Monitor.HandleNotice] of rank, like transport.Notifier.SendNotice. It
	// may return transport.ErrNotSupported.
	SendNotice(ctx context.Context, rank int, notice []byte) error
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
// The goroutine follow runs from New, and watch from Attach, until the monitor stops. Stopping is
// final, and the first error stays the cause.
//
// All ranks should stop with the same error. A rank therefore does not use its own error at once, but
// sends it through the store, where the first one wins:
//
//	Fail --> Attribute, explain --> Publish --> store --> follow, on every rank --> relayAndStop
//	                                   |                                             ^   ^   |
//	                                   +--------- the store does not answer ---------+   |   |
//	                                                                                     |   |
//	                                            HandleNotice, on other ranks ------------+ <-+
type Monitor struct {
	// Ops is the log of the group's operations. The monitor only reads it.
	Ops record.Log

	cause    atomic.Pointer[error] // the first error; nil until the monitor stops
	released atomic.Pointer[error] // the same, once the program may see it; see Err

	cfg       Config
	log       *slog.Logger // see Logger
	gen       *membership.Generation
	storeHost int                       // gen.StoreHost(), which takes linear time
	plane     atomic.Pointer[DataPlane] // nil while connecting
	host      transport.Host            // set by Attach
	ctx       context.Context           // canceled when the monitor stops
	cancel    context.CancelCauseFunc
	tasks     sync.WaitGroup // the goroutines that Close waits for
	watchdog  watchdog
	messages  atomic.Pointer[MessageEngine] // see WatchMessages
	listening atomic.Bool                   // see listenIfNeeded
	reporting sync.Mutex                    // serializes the status queries that run in the background
	peers     peers
	relay     relay
	checking  atomic.Bool // see checkStoreHostSoon
	timeout   sync.Once   // see Config.OnTimeout
	onAbort   atomic.Pointer[func()]
	onRelated atomic.Pointer[func()] // see OnRelatedAbort
	receiver  atomic.Int64           // one more than the result of ClosingFor
}

// New starts monitoring gen. The caller must call Close.
func New(gen *membership.Generation, cfg Config) *Monitor {
	if cfg.Related == nil {
		cfg.Related = new(Related)
	}
	m := &Monitor{cfg: cfg, gen: gen, storeHost: gen.StoreHost()}
	m.log = cfg.Logger.With(m.Process(gen.Self).LogArgs()...)
	cfg.Related.add(m)

	m.ctx, m.cancel = context.WithCancelCause(context.Background())
	m.relay.ctx, m.relay.cancel = context.WithCancel(context.Background())
	m.tasks.Go(m.follow)
	return m
}

// Attach ends the bootstrap phase and starts watching the operations of plane, which runs on host.
func (m *Monitor) Attach(plane DataPlane, host transport.Host) {
	m.host = host
	m.plane.Store(&plane)
	m.tasks.Go(m.watch)
}

// Close stops the monitor. Unless there was an earlier error, Err then reports errs.ErrClosed.
func (m *Monitor) Close() {
	m.setError(errs.ErrClosed)
	m.cfg.Related.remove(m)
	m.relay.close()
	m.tasks.Wait()
}

// Err returns the error for new calls if the group is aborted or closed, and nil otherwise. The program
// may exit on that error, so an abort shows only when the callback of OnAbort has saved the evidence.
func (m *Monitor) Err() error { return newAbortedError(m.released.Load()) }

// stopError is like Err, but is set as soon as the monitor has stopped.
func (m *Monitor) stopError() error { return newAbortedError(m.cause.Load()) }

func (m *Monitor) stopped() bool { return m.cause.Load() != nil }

var errReplaced = fmt.Errorf("%w: Shrink or Grow has replaced this group; use the group it returned", errs.ErrAborted)

// Failure returns the first error, unless the group is healthy or was closed or replaced in good order.
func (m *Monitor) Failure() error {
	cause := m.cause.Load()
	if cause == nil {
		return nil
	}
	// Close stores ErrClosed itself. An error that only wraps it is a failure: some rank closed the
	// group during an operation.
	if *cause == errs.ErrClosed || errors.Is(*cause, errReplaced) {
		return nil
	}
	return *cause
}

// OnAbort arranges for f to be called once with the result of Failure, before the running operations
// are interrupted.
func (m *Monitor) OnAbort(f func(error)) {
	// A concurrent second call of once waits for the first, so no caller of setError can overtake f.
	once := sync.OnceFunc(func() { f(m.Failure()) })
	m.onAbort.Store(&once)
	m.notifyAbort() // the group may have failed already
}

func (m *Monitor) notifyAbort() {
	if f := m.onAbort.Load(); f != nil && m.Failure() != nil {
		(*f)()
	}
}

// Bind returns a context that is also canceled when the group is aborted or closed.
func (m *Monitor) Bind(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(m.ctx, func() { cancel(context.Cause(m.ctx)) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// AwaitAbort gives better-informed ranks up to timeout to publish their error.
func (m *Monitor) AwaitAbort(timeout time.Duration) {
	select {
	case <-m.ctx.Done():
	case <-time.After(timeout):
	}
}

// follow reacts to the state of the generation until the first error.
func (m *Monitor) follow() {
	var lastQuery, lastWarning membership.Notice
	for {
		state := m.gen.State()
		m.adopt(&state)
		if m.stopped() {
			return
		}
		m.checkDepartures(&state)
		m.listenIfNeeded(&state)

		if query := state.Notices[membership.Query]; query != lastQuery {
			lastQuery = query
			m.tasks.Go(func() { m.reply(query) }) // a slow store must not hold up this loop
		}
		if warning := state.Notices[membership.Warning]; warning != lastWarning {
			lastWarning = warning
			m.log.Warn(warning.Text)
		}

		select {
		case <-state.Changed:
		case <-m.ctx.Done():
			return
		}
	}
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
		m.relayAndStop(notice{Abort: *state.Abort, Recorded: true}, e)
	default:
		m.relayAndStop(notice{Abort: m.newAbort(e, membership.Reported)}, e)
	}
}

// newAbort returns the form in which the other ranks receive e.
func (m *Monitor) newAbort(e *errs.RankError, kind membership.AbortKind) membership.Abort {
	return membership.Abort{Kind: kind, Rank: e.Rank, Reporter: m.gen.Self, Detail: string(encodeCause(e))}
}

// impliedError returns the error that state implies for this rank, or nil if the group is healthy.
func (m *Monitor) impliedError(state *membership.State) *errs.RankError {
	switch {
	case state.Evicted:
		return m.processError(m.gen.Self,
			fmt.Errorf("%w: the other ranks continued without this one; call Join to return", membership.ErrEvicted))
	case state.Replaced:
		return m.processError(-1, errReplaced)
	case state.Abort != nil:
		return m.abortError(state.Abort)
	case errors.Is(state.StoreErr, rendezvous.ErrLost), errors.Is(state.StoreErr, rendezvous.ErrUnreachable):
		// A group can work without the store, unless one of its ranks failed with it.
		return m.blameStoreHost(state, state.StoreErr)
	default:
		return nil
	}
}

// abortError converts the abort in the store to this rank's error.
func (m *Monitor) abortError(abort *membership.Abort) *errs.RankError {
	switch abort.Kind {
	case membership.LeaseEnded:
		return m.processError(abort.Rank, fmt.Errorf("%w: its process exited, or did not reach the store for %v (RINGO_PEER_TIMEOUT)",
			transport.ErrPeerLost, m.cfg.PeerTimeout))
	case membership.LeftEarly:
		return m.processError(abort.Rank, errLeft)
	case membership.Stalled:
		return m.processError(abort.Rank, fmt.Errorf("%w: it has just joined, and keeps the others from connecting", errs.ErrAborted))
	case membership.Unreachable:
		return m.processError(abort.Rank, fmt.Errorf("%w: %w", transport.ErrPeerLost, membership.ErrUnreachable))
	case membership.Banned:
		return m.processError(abort.Rank, fmt.Errorf("%w: it was evicted from a group that this one was split from", transport.ErrPeerLost))
	}
	return m.Identify(decodeCause([]byte(abort.Detail))) // a rank has published its error
}

// setError records err unless there is an earlier error, interrupts the running operation and returns
// the first error.
func (m *Monitor) setError(err error) error {
	err = m.withOperation(err)
	m.cause.CompareAndSwap(nil, &err)
	first := *m.cause.Load()

	// At this point, the operation still shows what it was waiting for.
	m.timeout.Do(func() { m.reportTimeout(first) })
	m.notifyAbort()

	m.released.Store(&first)
	if plane := m.plane.Load(); plane != nil {
		(*plane).Interrupt(first)
	}
	m.cancel(first)
	return first
}

// Publish aborts the group on all ranks and returns the first error that any rank published.
func (m *Monitor) Publish(e *errs.RankError) error {
	return m.publish(e, membership.Reported)
}

// publish is Publish with the kind of abort that the store records.
func (m *Monitor) publish(e *errs.RankError, kind membership.AbortKind) error {
	// There is nothing to publish after an earlier error, which setError then returns, or without peers.
	state := m.gen.State()
	m.adopt(&state)
	if m.stopped() || len(m.gen.Members) == 1 {
		return m.setError(e)
	}

	m.gen.Abort(m.newAbort(e, kind))
	if state.StoreErr != nil { // no answer is to be expected
		if m.mayHaveAborted(&state, e) { // then its reason is on the way
			m.AwaitAbort(PublishTimeout)
		}
		return m.relayAndStop(notice{Abort: m.newAbort(e, kind)}, e)
	}

	// Wait for follow to adopt the error that won, which may be another rank's.
	// A store whose rank has left in good order has sent its last updates, and they may hold an abort.
	storeHostLost := e.Rank >= 0 && e.Rank == m.storeHost && !errors.Is(e, errs.ErrPeerLeft)
	storeFailedWithRank := storeHostLost && !m.gen.Store().Connected()
	if !storeFailedWithRank {
		m.AwaitAbort(PublishTimeout)
	}

	// If the store or a peer has answered, e is ignored.
	if kind == membership.LinkFailure {
		e = m.rankError(e.Rank, e.Stage, fmt.Errorf("%w; the store is also unreachable, so this host's network may be down", e.Err))
	}
	return m.relayAndStop(notice{Abort: m.newAbort(e, kind)}, e)
}

// Fail aborts the group because the running operation or the bootstrap failed with err, and returns
// the group's first error. The caller must close its connections only afterward.
func (m *Monitor) Fail(ctx context.Context, err error) error {
	if errors.Is(err, transport.ErrTruncated) {
		// Truncation is a symptom of mismatched calls, which the peer can describe precisely.
		m.AwaitAbort(PublishTimeout)
	}

	e := m.Attribute(err)
	blamesPeer := e.Rank >= 0 && e.Rank != m.gen.Self
	_, alreadyAttributed := errors.AsType[*errs.RankError](err)
	if !blamesPeer || alreadyAttributed || m.stopped() {
		return m.Publish(e)
	}

	// The peer may be a victim too. Look for the real cause before blaming it.
	ctx, cancel := m.Bind(ctx)
	defer cancel()
	peerClosed := errors.Is(err, transport.ErrPeerClosed)
	if cause := m.explain(ctx, e.Rank, peerClosed); cause != nil {
		return m.Publish(cause)
	}

	// Both ranks may be alive, with a broken link between them. The next Shrink then tests that link.
	_, fromTransport := errors.AsType[*transport.OpError](err)
	if fromTransport && !peerClosed {
		return m.publish(e, membership.LinkFailure)
	}
	return m.Publish(e)
}
