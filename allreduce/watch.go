package allreduce

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/membership"
)

// The control plane is the World's news, which all processes hear in the same order. Whoever fails
// first tells the cause, and it is the cause everywhere, since it comes first everywhere. The store
// tells who died.

// publishTimeout bounds how long a failing rank takes to tell the others why.
const publishTimeout = 500 * time.Millisecond

// storeFailureTimeout is the time after which all ranks know that the process that serves the store has fallen silent.
const storeFailureTimeout = 12 * time.Second

// startMonitoring begins to hear the news, and to look for late ranks.
func (g *Group) startMonitoring() {
	g.watchdog.start(g)
	if g.cfg.WorldSize > 1 {
		g.world.Subscribe(eventListener{g})
	}
}

// eventListener subscribes a Group to the event log without adding to its exported methods.
type eventListener struct{ g *Group }

// HandleEvent is what the group does about news of its World.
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

// rankOf is the rank of a process, or -1.
func (g *Group) rankOf(process string) int {
	for rank := range g.members {
		if g.members[rank].Process == process {
			return rank
		}
	}
	return -1
}

// handleStoreLost ends the group if one of its ranks served the store, or if that goes on without this rank.
// Others go on without news: their neighbours notice the death of a rank, too.
func (g *Group) handleStoreLost(event membership.Event) {
	if rank := g.rankOf(event.Process); rank >= 0 {
		g.setError(g.rankError(rank, "", fmt.Errorf("%w: %s", ErrPeerLost, event.Text)))
		return
	}
	g.cfg.Logger.Warn("rendezvous store lost; from now on a failed rank is detected only by the peers connected to it", "rank", g.cfg.Rank, "cause", event.Text)
}

// setError makes e the group's cause of death, unless it has one, and ends the
// running collective.
func (g *Group) setError(e *RankError) error {
	if name, seq := g.progress.operation(); e.Op == "" && name != "" { // who was told of a death does not know what the others were doing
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

// publishError reports e to all ranks. The first report of any rank wins; settle
// returns it.
func (g *Group) publishError(e *RankError) error {
	if g.cause.Load() != nil || g.cfg.WorldSize == 1 || g.ctx.Err() != nil {
		return g.setError(e)
	}
	timeout := publishTimeout
	if errors.Is(e, ErrClosed) && e.Rank != g.cfg.Rank {
		timeout = storeFailureTimeout // who closed the group had a reason, and could not tell it if the store is silent as well
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	go func() {
		select {
		case <-g.aborted: // the cause is known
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

// noteStoreUnreachable is e where the store does not answer either: then it may well be this host that hears nothing, and not
// the accused that is silent.
func (g *Group) noteStoreUnreachable(e *RankError) *RankError {
	if e.Rank == g.cfg.Rank || e.Rank < 0 || !errors.Is(e, ErrPeerLost) {
		return e
	}
	return g.rankError(e.Rank, e.Stage, fmt.Errorf("%w; the store is also unreachable, so this host's own network may be down", e.Err))
}
