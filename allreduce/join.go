package allreduce

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/bootstrap"
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/flight"
	"github.com/ringo-ccl/ringo/allreduce/internal/locality"
	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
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
// values. A process that differs from a running group fails alone; see Config.ProgramVersion. If a rank fails
// after the rendezvous, the others get a [*RankError] that identifies it, from Join or from their first operation.
//
// Problems with the store have their own errors in package rendezvous:
//
//   - ErrUnreachable: this rank cannot reach the store.
//   - ErrDenied: the store rejects this rank's credentials.
//   - ErrInUse: the store's port or directory, or this rank's number, is already taken.
//   - ErrLost: the store was running, but is gone.
//   - ErrClosed: Config.Store has been closed.
//
// An [ErrTimeout] that matches none of these means that Join was waiting for other ranks, or that the store
// stopped responding only just before the timeout. Local problems, such as an invalid address or an unwritable
// directory, match none of these errors.
//
// A process may call Join any number of times; groups that are open at the same time should have
// distinct values of Config.Name.
//
// A rank that fails before all ranks have found each other can simply be restarted. If it is restarted after
// the group has formed, its Join blocks until the surviving ranks admit it with [Group.Grow]. A process that is
// added to a running job is admitted in the same way. Its WorldSize need not match the job's, and only has to
// exceed its own Rank. Before a late process asks for admission, it opens its drivers and checks its settings
// and its connections, so that a misconfigured process cannot stall the members. If a launcher has started the
// process, it waits for as long as the group is running, and Config.JoinTimeout applies only while there is none.
//
// On a spare (see Config.Spares), Join blocks until a member fails and the spare takes its place. A spare
// or a replacement that is no longer needed gets [ErrFinished].
//
// Identical processes need no ranks of their own; see [AutoRank]. Such a worker gets [ErrFinished] too if it arrives after
// its job has finished, unless it was a member, or so many workers arrive that they must be a new run.
func Join(ctx context.Context, c Config) (*Group, error) {
	c, err := c.complete()
	if err != nil {
		return nil, err
	}

	if membership.IsMinSizeOnlyAtStart(ctx) {
		c.MinSize = 1
	}

	if err := locality.CheckPlace(c.getenv("RINGO_PLACE")); err != nil {
		return nil, errs.Invalidf("%w", err)
	}

	// The location only improves the ring order and the choice of algorithms, so Join continues without it.
	limited, cancel := c.joinContext(ctx)
	c.location, err = locality.Detect(limited, c.getenv, c.Hint)
	cancel()
	if err != nil {
		c.Logger.Warn("cannot fully determine this rank's location in the cluster", launcher.RankAttr(c.Rank), "cause", err,
			cause.UnknownLocation.Attr())
	}

	c.notifier = c.newNotifier()
	c.notifier.joining(c.WorldSize - c.Spares)
	if c.hasLauncher() {
		// The members may be busy for hours. Giving up would only use up the launcher's restarts, and end the job.
		ctx = membership.WaitWhileRunning(ctx)
	}
	nodeConfig := c.membership()
	nodeConfig.Observer = c.notifier
	conns, err := bootstrap.Join(ctx, nodeConfig, c.rendezvousContext, c.bootstrap())
	c.notifier.joinReturned(err)
	if errors.Is(err, ErrFinished) {
		c.notifier.finished()
	}
	if _, refused := errors.AsType[*membership.RefusedError](err); refused {
		c.notifier.refused()
	}
	if err != nil {
		return nil, fmt.Errorf("join as %s: %w", c.describeRank(), ctxerr.Wrap(ctx, err))
	}

	c.Rank = conns.Generation.Members[conns.Generation.Self].LaunchRank // differs only for AutoRank
	c.dumpNames = &flight.DumpNames{Root: c.Name, Prefix: c.dumpPrefix()}
	c.ledger = record.NewLedger(observe.Now())
	c.progress = progress.NewSet(cmp.Or(testhook.HandoffDelay(c.hookHolder), progress.HandoffDelay))
	g := newGroup(&c, conns)
	g.logJoin()
	return g, nil
}

func (c *Config) describeRank() string {
	if c.Rank == AutoRank {
		return fmt.Sprintf("one of %d workers", c.WorldSize)
	}
	return fmt.Sprintf("rank %d of %d", c.Rank, c.WorldSize)
}

// hasLauncher reports whether a launcher has started this process as a rank of the group. A process that was started
// by hand has the launcher "ringo" too, but "ringo run" and launch scripts also give it a file for its reports.
func (c *Config) hasLauncher() bool {
	isDetected := c.launch.Launcher != "" && c.launch.Launcher != "ringo"
	return c.notifier.hasJobRanks && (isDetected || c.notifier.path != "")
}

// dumpPrefix returns the prefix for the names of this group's flight record files. A group without a Name that
// is not the launcher's has the same default name as the launcher's group, and would overwrite its files
// without a prefix.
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

// rendezvousContext is like joinContext, for the time before the ranks know each other. A missing rank may be
// stopped at a breakpoint before its call of Join, so its process ID is unknown. The limit therefore also
// pauses while a debugger holds any local process that runs the same program.
func (c *Config) rendezvousContext(ctx context.Context) (context.Context, context.CancelFunc) {
	warned := map[int]bool{} // by PID
	isHeld := func(pid int) bool {
		debugger, held := hostinfo.Debugger(pid)
		if held && !warned[pid] {
			warned[pid] = true
			c.Logger.Warn("a debugger holds a process that may be a missing rank; waiting for it to continue",
				"pid", pid, "debugger", debugger, launcher.RankAttr(c.Rank))
		}
		return held
	}
	return c.withJoinTimeout(ctx, func() bool { return membership.AnyHeld() || slices.ContainsFunc(hostinfo.Siblings(), isHeld) })
}

func (c *Config) withJoinTimeout(ctx context.Context, anyHeld func() bool) (context.Context, context.CancelFunc) {
	if c.JoinTimeout <= 0 {
		return context.WithCancel(ctx)
	}

	// Delay the first check for a debugger. If hundreds of local ranks inspected each other's processes from the
	// start, that would take longer than joining. Until the first check, time at a breakpoint counts against the
	// limit, so the check comes after half of the limit at the latest.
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
