package allreduce

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/membership"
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
	// events from the store name no operation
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
