package allreduce

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/engine/intranode"
	"github.com/ringo-ccl/ringo/internal/membership"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// Failures propagate through the event log of membership.World, which all processes read in the
// same order. A rank that detects an error appends it to the log, and the store appends an event
// when a process disconnects. All ranks adopt the first such event as the group's error.

// publishTimeout limits how long a rank tries to publish an error.
const publishTimeout = 500 * time.Millisecond

// storeFailureTimeout is the time within which all ranks detect an unresponsive store server.
const storeFailureTimeout = 12 * time.Second

// startMonitoring starts the watchdog and subscribes to the event log.
func (g *Group) startMonitoring() {
	g.watchdog.start(g)
	if g.cfg.WorldSize > 1 {
		g.world.Subscribe(eventListener{g})
	}
}

// eventListener subscribes a Group to the event log without adding to its exported methods.
type eventListener struct{ g *Group }

// HandleEvent implements membership.Listener.
func (l eventListener) HandleEvent(event membership.Event) {
	g := l.g
	switch {
	case event.Kind == membership.StoreLost:
		g.handleStoreLost(event)
	case event.Kind == membership.JoinRequest:
		g.addJoinRequest(event)
	case event.Kind == membership.ProcessLost:
		g.removeJoinRequest(event.Process)
		if rank := g.rankOf(event.Process); rank >= 0 {
			g.setError(g.rankError(rank, "", fmt.Errorf("%w: %s", ErrPeerLost, event.Text)))
		}
	case event.Group != g.id:
	case event.Kind == membership.Abort:
		g.setError(decodeCause([]byte(event.Text)))
	case event.Kind == membership.StatusQuery:
		if strings.HasPrefix(event.Text, stragglerQuery) {
			g.watchdog.postponeWarning()
		}
		if g.queries.add(event.Text) {
			g.watchers.Go(func() { g.publishStatus(event.Text) })
		}
	case event.Kind == membership.Warning:
		g.cfg.Logger.Warn(event.Text, "rank", g.cfg.Rank)
	}
}

// rankOf returns the rank of a process, or -1 if it is not a member.
func (g *Group) rankOf(process string) int {
	for rank := range g.members {
		if g.members[rank].Process == process {
			return rank
		}
	}
	return -1
}

// handleStoreLost aborts the group if the event names one of its ranks: either the store's server,
// or this rank if the store has dropped it. Otherwise the group continues without the event log,
// and relies on the transports to detect failures.
func (g *Group) handleStoreLost(event membership.Event) {
	if rank := g.rankOf(event.Process); rank >= 0 {
		g.setError(g.rankError(rank, "", fmt.Errorf("%w: %s", ErrPeerLost, event.Text)))
		return
	}
	g.cfg.Logger.Warn("rendezvous store lost; from now on a failed rank is detected only by the peers connected to it",
		"rank", g.cfg.Rank, "cause", event.Text)
}

// setError aborts the group on this rank and returns its first error, which is e unless one was
// already set.
func (g *Group) setError(e *RankError) error {
	// Events from the store name no operation.
	if name, seq := g.progress.operation(); e.Op == "" && name != "" {
		c := *e
		c.Op, c.Seq, c.Stage = name, seq, g.stage()
		e = &c
	}
	err := error(e)
	if g.cause.CompareAndSwap(nil, &err) {
		close(g.aborted)
	}
	first := *g.cause.Load()
	if r := g.runner.Load(); r != nil {
		r.Abort(first)
	}
	return first
}

// publishError aborts the group on all ranks. It returns the first error that any rank published.
func (g *Group) publishError(e *RankError) error {
	if g.cause.Load() != nil || g.cfg.WorldSize == 1 || g.ctx.Err() != nil {
		return g.setError(e)
	}
	timeout := publishTimeout
	if errors.Is(e, ErrClosed) && e.Rank != g.cfg.Rank {
		// The peer may have closed the group because the store failed. Wait long enough to detect that.
		timeout = storeFailureTimeout
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	go func() {
		select {
		case <-g.aborted: // the first error has arrived
			cancel()
		case <-ctx.Done():
		}
	}()
	err := g.world.Publish(ctx, membership.Event{Kind: membership.Abort, Group: g.id, Text: string(encodeCause(e))})
	if errors.Is(err, context.DeadlineExceeded) {
		e = g.noteStoreUnreachable(e)
	}
	return g.setError(e)
}

// noteStoreUnreachable extends an ErrPeerLost to say that the store is unreachable too, which
// suggests a problem with this host rather than with the peer.
func (g *Group) noteStoreUnreachable(e *RankError) *RankError {
	if e.Rank == g.cfg.Rank || e.Rank < 0 || !errors.Is(e, ErrPeerLost) {
		return e
	}
	return g.rankError(e.Rank, e.Stage,
		fmt.Errorf("%w; the store is also unreachable, so this host's own network may be down", e.Err))
}

// fail aborts the group on all ranks because the running operation failed with err, and returns the
// group's first error. No transport request is outstanding afterward.
func (g *Group) fail(err error) error {
	if errors.Is(err, transport.ErrTruncated) {
		// Truncation is a symptom of mismatched calls. The peer has this rank's fingerprint, so
		// give it time to publish the more precise error.
		select {
		case <-g.aborted:
		case <-time.After(publishTimeout):
		}
	}
	e := g.publishError(g.attribute(err))
	g.closeTransports()
	g.runner.Load().Drain()
	return e
}

// attribute converts err to a RankError that names the rank most likely responsible.
func (g *Group) attribute(err error) *RankError {
	var rankErr *RankError
	if errors.As(err, &rankErr) {
		return rankErr
	}
	var op *transport.OpError
	var missing *rendezvous.MissingError
	switch {
	case errors.As(err, &missing) && len(missing.Missing) > 0 && !errors.Is(err, context.Canceled):
		return g.rankError(missing.Missing[0], g.stage(), fmt.Errorf("%w: %w", ErrAborted, err))
	case isExhausted(err):
		return g.rankError(g.cfg.Rank, g.stage(), fmt.Errorf("%w: %w", ErrAborted, err))
	case errors.Is(err, intranode.ErrRootMismatch), errors.Is(err, transport.ErrTruncated):
		return g.rankError(-1, "", fmt.Errorf("%w: %w", ErrMismatch, err))
	case errors.Is(err, ErrMismatch):
		return g.rankError(-1, "", err)
	case errors.Is(err, transport.ErrPeerClosed) && errors.As(err, &op):
		return g.rankError(op.Peer, g.stage(), fmt.Errorf("%w while other ranks were still communicating", ErrClosed))
	case errors.Is(err, transport.ErrPeerLost) && errors.As(err, &op):
		return g.rankError(op.Peer, g.stage(), err)
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return g.rankError(g.cfg.Rank, g.stage(), fmt.Errorf("%w by the caller's context: %w", ErrAborted, err))
	case errors.As(err, &op) && op.Peer >= 0:
		return g.rankError(op.Peer, g.stage(), err)
	}
	return g.rankError(g.cfg.Rank, g.stage(), fmt.Errorf("%w: %w", ErrAborted, err))
}

// isExhausted reports whether this process ran out of file descriptors or memory, which is never a
// peer's fault.
func isExhausted(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) ||
		errors.Is(err, syscall.ENOMEM) || errors.Is(err, syscall.ENOBUFS)
}

// rankError returns an error that attributes a failure of the running operation to rank.
func (g *Group) rankError(rank int, stage string, err error) *RankError {
	if rank != g.cfg.Rank && g.runner.Load() == nil {
		stage = fmt.Sprintf("rank %d was connecting", g.cfg.Rank)
	}
	e := &RankError{Rank: rank, Stage: stage, Err: err}
	e.Op, e.Seq = g.progress.operation()
	if rank >= 0 && rank < len(g.members) {
		e.Host = g.members[rank].label()
	}
	return e
}

// stage describes the state of the running operation for RankError.Stage.
func (g *Group) stage() string {
	if name, _ := g.progress.operation(); name == "" {
		return ""
	}
	switch peer := g.waitingFor(); {
	case peer == g.cfg.Rank:
		return fmt.Sprintf("rank %d was waiting for Request.WaitEvent", peer)
	case peer >= 0:
		return fmt.Sprintf("rank %d was waiting for rank %d", g.cfg.Rank, peer)
	}
	return fmt.Sprintf("rank %d was transferring data", g.cfg.Rank)
}

// waitingFor returns the rank that the running operation is waiting for, or -1.
func (g *Group) waitingFor() int {
	if r := g.runner.Load(); r != nil {
		return r.WaitingFor()
	}
	return -1
}

// attributeFault attributes a memory fault to the rank that owns the buffer, which may not be the
// rank that accessed it. It returns other errors unchanged.
func (g *Group) attributeFault(r *Request, err error) error {
	var fault interface{ Addr() uintptr } // see debug.SetPanicOnFault
	var op *transport.OpError
	owner := -1
	switch {
	case errors.Is(err, transport.ErrFault):
		owner = g.cfg.Rank
	case errors.Is(err, transport.ErrPeerFault) && errors.As(err, &op):
		owner = op.Peer
	case !errors.As(err, &fault):
	case containsAddress(r.Src, fault.Addr()) || containsAddress(r.Dst, fault.Addr()):
		owner = g.cfg.Rank
	default:
		owner = g.runner.Load().OwnerOf(fault.Addr())
	}
	if owner < 0 {
		return err
	}
	return g.rankError(owner, "",
		fmt.Errorf("%w: src or dst cannot be read or written: the memory is freed, unmapped or read-only", ErrAborted))
}

func containsAddress(m mem.Memory, address uintptr) bool {
	return address-m.Address() < uintptr(m.Len())
}
