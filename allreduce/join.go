package allreduce

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/bootstrap"
	"github.com/ringo-ccl/ringo/allreduce/internal/flight"
	"github.com/ringo-ccl/ringo/allreduce/internal/lifecycle"
	"github.com/ringo-ccl/ringo/allreduce/internal/locality"
	"github.com/ringo-ccl/ringo/allreduce/internal/testhook"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/sys/runclock"
	"github.com/ringo-ccl/ringo/observe"
)

// Join returns a group of all ranks of the job. Every rank must call it. It blocks until all ranks
// have joined, ctx is done or Config.JoinTimeout expires, and periodically logs the missing ranks.
//
// If the ranks' versions or settings differ, all ranks get an error that names the setting and both
// values. If a rank fails after the rendezvous, the others get a [*RankError] that identifies it,
// from Join or from their first operation.
//
// If the store is unreachable, rejects this rank, is occupied or is lost, the error matches ErrUnreachable,
// ErrDenied, ErrInUse or ErrLost of package rendezvous. [ErrTimeout] without any of them means that Join was
// waiting for other ranks, or that the store has only just stopped responding. Local problems, such as an invalid
// address or an unwritable directory, match none, and a closed Config.Store matches rendezvous.ErrClosed.
//
// A process may call Join any number of times; groups that are open at the same time should have
// distinct values of Config.Name.
//
// A rank that fails before the rendezvous is complete can simply be restarted. If it
// is restarted later, its Join blocks until the surviving ranks admit it with [Group.Grow]. The
// same applies to an additional rank, whose world size only has to exceed its rank. Such a rank first
// opens its drivers and checks its settings and its connections, so that it cannot stall the members.
//
// On a spare (see Config.Spares), Join blocks until a member fails and the spare takes its place. A spare
// or a replacement that is no longer needed gets [ErrFinished].
func Join(ctx context.Context, c Config) (*Group, error) {
	c, err := c.complete()
	if err != nil {
		return nil, err
	}

	// The location only improves the ring order and the choice of algorithms, so Join continues without it.
	limited, cancel := c.joinContext(ctx)
	c.location, err = locality.Detect(limited, c.getenv, c.Hint)
	cancel()
	if err != nil {
		c.Logger.Warn("cannot fully determine this rank's location in the cluster", "rank", c.Rank, "cause", err,
			cause.UnknownLocation.Attr())
	}

	c.notifier = c.newNotifier()
	c.notifier.joining(c.WorldSize - c.Spares)
	conns, err := bootstrap.Join(ctx, c.membership(), c.rendezvousContext, c.bootstrap())
	c.notifier.joinReturned(err)
	if errors.Is(err, ErrFinished) {
		c.notifier.finished()
	}
	if _, refused := errors.AsType[*membership.RefusedError](err); refused {
		c.notifier.refused()
	}
	if err != nil {
		return nil, fmt.Errorf("join as rank %d of %d: %w", c.Rank, c.WorldSize, ctxerr.Wrap(ctx, err))
	}

	c.dumpNames = &flight.DumpNames{Root: c.Name, Prefix: c.dumpPrefix()}
	c.ledger = record.NewLedger(observe.Now())
	c.progress = lifecycle.NewProgress(cmp.Or(testhook.HandoffDelay(c.hookHolder), lifecycle.HandoffDelay))
	g := newGroup(&c, conns)
	g.logJoin()
	return g, nil
}

// dumpPrefix keeps the dumps of another group without a name from replacing those of the launcher's group.
func (c *Config) dumpPrefix() string {
	if c.scope != env.Job && c.Name == launcher.DefaultName {
		return "other-"
	}
	return ""
}

// joinContext returns ctx limited by Config.JoinTimeout, which pauses while a debugger holds a local member.
func (c *Config) joinContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return c.withJoinTimeout(ctx, membership.AnyHeld)
}

// rendezvousContext is joinContext for ranks that do not know each other yet. A missing one may be at a breakpoint
// before its call of Join, so the limit also pauses for any local process that runs the same program.
func (c *Config) rendezvousContext(ctx context.Context) (context.Context, context.CancelFunc) {
	warned := map[int]bool{} // by PID
	isHeld := func(pid int) bool {
		debugger, held := hostinfo.Debugger(pid)
		if held && !warned[pid] {
			warned[pid] = true
			c.Logger.Warn("a debugger holds a process that may be a missing rank; waiting for it to continue",
				"pid", pid, "debugger", debugger, "rank", c.Rank)
		}
		return held
	}
	return c.withJoinTimeout(ctx, func() bool { return membership.AnyHeld() || slices.ContainsFunc(hostinfo.Siblings(), isHeld) })
}

func (c *Config) withJoinTimeout(ctx context.Context, anyHeld func() bool) (context.Context, context.CancelFunc) {
	if c.JoinTimeout <= 0 {
		return context.WithCancel(ctx)
	}

	// If hundreds of local ranks looked at each other from the start, that would take longer than joining.
	// Time at a breakpoint counts until the first look, which leaves at least half of the limit.
	firstLook := time.Now().Add(min(hostinfo.DebuggerInterval(c.WorldSize), c.JoinTimeout/2))
	paused := func() bool { return !time.Now().Before(firstLook) && anyHeld() }
	return runclock.WithLimit(ctx, c.JoinTimeout, fmt.Errorf("%w after %v", ErrTimeout, c.JoinTimeout), paused)
}

// logJoin logs the outcome of Join. Rank 0 speaks for the job.
func (g *Group) logJoin() {
	c := g.cfg
	if c.Rank != 0 {
		return
	}

	if hosts := g.conns.NumHosts(); hosts > 1 {
		info := g.Info()
		c.Logger.Info("joined", "ranks", g.size, "hosts", hosts,
			"transport", info.Transport, "network", info.Network, "reason", info.Reason)
	}
	g.conns.LogCPULimits()
	if c.Hint != nil {
		g.logHintOutcome()
	}
}

// logHintOutcome logs whether the placement satisfies the hint, since schedulers can silently
// ignore it.
func (g *Group) logHintOutcome() {
	outcome, err := g.cfg.Hint.Outcome(g.conns.Locations)
	if err != nil {
		g.cfg.Logger.Warn("cannot determine whether the placement satisfies the hint", "cause", err)
		return
	}

	if outcome.AsPreferred() {
		g.cfg.Logger.Info("placement: " + outcome.String())
	} else {
		g.cfg.Logger.Warn("placement: " + outcome.String())
	}
}
