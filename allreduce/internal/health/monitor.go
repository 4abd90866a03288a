// Package health detects the failures of one group and settles on the error that all its ranks return.
//
// A [Monitor] follows the group's generation in the store for aborts and departures, watches running
// operations for stragglers and mismatched calls, and pings the peers while the store is unavailable.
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
}

// A DataPlane runs the group's operations. Its methods must be safe for concurrent use.
type DataPlane interface {
	// Interrupt makes running and later operations return err.
	Interrupt(err error)
	// WaitingFor returns the rank that the running operation is waiting for, or -1.
	WaitingFor() int
	// Ping is like transport.Pinger.Ping, and may return transport.ErrNotSupported.
	Ping(ctx context.Context, rank int) error
}

// A Monitor holds the health of one rank's group. It is safe for concurrent use.
type Monitor struct {
	// Progress is updated by the goroutine that runs an operation.
	Progress Progress
	cause    atomic.Pointer[error] // the first error

	cfg      Config
	gen      *membership.Generation
	plane    atomic.Pointer[DataPlane] // nil during bootstrap
	ctx      context.Context           // canceled by the first error, or by Close
	cancel   context.CancelCauseFunc
	tasks    sync.WaitGroup
	watchdog watchdog
	peers    peers
	onAbort  atomic.Pointer[func()]
}

// New starts monitoring gen. The caller must call Close.
func New(gen *membership.Generation, cfg Config) *Monitor {
	m := &Monitor{cfg: cfg, gen: gen}
	m.ctx, m.cancel = context.WithCancelCause(context.Background())
	m.tasks.Go(m.follow)
	return m
}

// Attach ends the bootstrap phase and starts watching the operations of plane.
func (m *Monitor) Attach(plane DataPlane) {
	m.plane.Store(&plane)
	m.tasks.Go(m.watch)
}

// Close stops the monitor. Unless there was an earlier error, Err then reports errs.ErrClosed.
func (m *Monitor) Close() {
	m.setError(errs.ErrClosed)
	m.tasks.Wait()
}

// Err returns the error for new calls if the group is aborted or closed, and nil otherwise.
func (m *Monitor) Err() error {
	if p := m.cause.Load(); p != nil {
		return &abortedError{*p}
	}
	return nil
}

var errReplaced = fmt.Errorf("%w: Shrink or Grow has replaced this group; use the group it returned", errs.ErrAborted)

// Failure returns the first error, unless the group is healthy or was closed or replaced in good order.
func (m *Monitor) Failure() error {
	p := m.cause.Load()
	if p == nil || *p == errs.ErrClosed || errors.Is(*p, errReplaced) {
		return nil
	}
	return *p
}

// OnAbort arranges for f to be called once with the result of Failure, before the running operations
// are interrupted.
func (m *Monitor) OnAbort(f func(error)) {
	m.onAbort.Store(new(sync.OnceFunc(func() { f(m.Failure()) })))
	m.notifyAbort()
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
	return ctx, func() { stop(); cancel(nil) }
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
	var query, warning membership.Notice
	for {
		s := m.gen.State()
		if m.adopt(&s) {
			return
		}
		m.checkDepartures(&s)
		if q := s.Notices[membership.Query]; q != query {
			query = q
			m.tasks.Go(func() { m.reply(q) })
		}
		if w := s.Notices[membership.Warning]; w != warning {
			warning = w
			m.cfg.Logger.Warn(w.Text, "rank", m.gen.Self)
		}
		select {
		case <-s.Changed:
		case <-m.ctx.Done():
			return
		}
	}
}

// Refresh brings Err up to date with what the generation has already observed.
func (m *Monitor) Refresh() {
	s := m.gen.State()
	m.adopt(&s)
}

// adopt sets the error that s implies, if any, and reports whether the group has an error.
func (m *Monitor) adopt(s *membership.State) bool {
	var e *errs.RankError
	switch a := s.Abort; {
	case s.Evicted:
		e = m.Blame(m.gen.Self, fmt.Errorf("%w: the other ranks continued without this one; call Join to return", membership.ErrEvicted))
	case s.Replaced:
		e = m.Blame(-1, errReplaced)
	case a == nil:
		if errors.Is(s.StoreErr, rendezvous.ErrLost) || errors.Is(s.StoreErr, rendezvous.ErrUnreachable) {
			e = m.blameStoreHost(s, s.StoreErr)
		}
	case a.Kind == membership.LeaseEnded:
		e = m.Blame(a.Rank, fmt.Errorf("%w: its process exited, or did not reach the store for %v (RINGO_PEER_TIMEOUT)",
			transport.ErrPeerLost, m.cfg.PeerTimeout))
	case a.Kind == membership.LeftEarly:
		e = m.Blame(a.Rank, errLeft)
	default:
		e = decodeCause([]byte(a.Detail))
		if name, seq := m.Progress.Operation(); e.Op == "" && name != "" {
			e.Op, e.Seq, e.Stage = name, seq, m.stage()
		}
	}
	if e != nil {
		m.setError(e)
	}
	return m.cause.Load() != nil
}

// setError records err unless there is an earlier error, interrupts the running operation and returns
// the first error.
func (m *Monitor) setError(err error) error {
	m.cause.CompareAndSwap(nil, &err)
	first := *m.cause.Load()
	m.notifyAbort()
	if plane := m.plane.Load(); plane != nil {
		(*plane).Interrupt(first)
	}
	m.cancel(first)
	return first
}

// Publish aborts the group on all ranks and returns the first error that any rank published.
func (m *Monitor) Publish(e *errs.RankError) error { return m.publish(e, membership.Reported) }

func (m *Monitor) publish(e *errs.RankError, kind membership.AbortKind) error {
	s := m.gen.State()
	if m.adopt(&s) || len(m.gen.Members) == 1 {
		return m.setError(e)
	}
	m.gen.Abort(membership.Abort{Kind: kind, Rank: e.Rank, Reporter: m.gen.Self, Detail: string(encodeCause(e))})
	if s.StoreErr == nil {
		if e.Rank < 0 || e.Rank != m.gen.StoreHost() || m.gen.Store().Connected() { // or the store failed with that rank
			m.AwaitAbort(PublishTimeout)
		}
		if kind == membership.LinkFailure { // used only if the store did not answer
			e = m.rankError(e.Rank, e.Stage, fmt.Errorf("%w; the store is also unreachable, so this host's network may be down", e.Err))
		}
	}
	return m.setError(e)
}

// Fail aborts the group because the running operation or the bootstrap failed with err, and returns
// the group's first error. The caller must close its connections only afterward.
func (m *Monitor) Fail(ctx context.Context, err error) error {
	if errors.Is(err, transport.ErrTruncated) {
		// Truncation is a symptom of mismatched calls, which the peer can describe precisely.
		m.AwaitAbort(PublishTimeout)
	}
	e := m.Attribute(err)
	if e.Rank < 0 || e.Rank == m.gen.Self || m.Err() != nil || errors.As(err, new(*errs.RankError)) {
		return m.Publish(e)
	}
	ctx, cancel := m.Bind(ctx)
	defer cancel()
	if cause := m.explain(ctx, e.Rank, errors.Is(err, transport.ErrPeerClosed)); cause != nil {
		return m.Publish(cause)
	}
	if errors.As(err, new(*transport.OpError)) && !errors.Is(err, transport.ErrPeerClosed) {
		return m.publish(e, membership.LinkFailure)
	}
	return m.Publish(e)
}
