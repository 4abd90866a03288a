package allreduce

import (
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/notify"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/report/cause"
)

// A notifier tells the launcher what this process is doing in the job, so that the launcher can decide the
// job's result and which rank caused a failure. It appends lines to the file in RINGO_NOTIFY_FILE; see package
// notify. The groups that derive from one call of Join share one notifier. It is safe for concurrent use.
type notifier struct {
	path        string // "" if no launcher listens
	hasJobRanks bool   // the groups are the launcher's, or may speak for the job in its place
	groupName   string // see notify.State.GroupName
	logger      *slog.Logger

	launchRank   int
	reportsWaits bool        // see notify.AcceptsWaits
	hasNeeds     atomic.Bool // notify.Waits.Needed may not be empty; set under mu

	mu    sync.Mutex
	state notify.State // as last written
	open  int          // groups
	// needs lists the failed calls that have been reported since write last recorded a state. A need is normally
	// reported again if the program has recovered in between. Once the list has maxNeeds entries, only new needs
	// are reported, so that the file does not keep growing while a program polls a rank that has left.
	needs []need
}

const maxNeeds = 64

// A need records that a call has failed because it needed a process that was gone.
type need struct {
	launchRank int  // of the process that was gone
	aborted    bool // the group is no longer usable
}

func (c *Config) newNotifier() *notifier {
	n := &notifier{logger: c.Logger.With(launcher.RankAttr(c.Rank)), launchRank: c.Rank}
	n.hasJobRanks = c.scope >= env.Ranks
	if c.scope == env.Ranks { // the program may have no other group
		n.groupName = c.Name
	}
	if isPrivate := c.WorldSize == 1 && !n.hasJobRanks; !isPrivate {
		n.path = c.getenvUnscoped(notify.Variable)
	}
	n.reportsWaits = n.hasJobRanks && notify.AcceptsWaits(n.path, c.Rank)
	return n
}

// joining reports that Join begins to wait for the first count launch ranks. The caller must call joinReturned.
func (n *notifier) joining(count int) {
	n.reportWait(func(path string) error { return notify.BeginJoin(path, count) })
}

// joinReturned reports that the wait of Join has ended with err.
func (n *notifier) joinReturned(err error) {
	if late, ok := errors.AsType[*rdzv.MissingError](err); ok {
		n.reportWait(func(path string) error { return notify.Need(path, late.Missing...) })
	}
	n.reportWait(notify.EndWait)
}

// Applied implements membership.Observer.
func (n *notifier) Applied(id string) {
	n.reportWait(func(path string) error { return notify.Apply(path, n.groupName, id) })
}

// Evicted implements membership.Observer.
func (n *notifier) Evicted(ids []string) {
	n.reportWait(func(path string) error { return notify.Evict(path, n.groupName, ids) })
}

// changing reports that Shrink or Grow begins to wait for a group of at least minSize members. The caller must
// call end afterward.
func (n *notifier) changing(minSize int) (end func()) {
	if minSize <= 1 { // this process is enough
		return func() {}
	}

	n.reportWait(func(path string) error { return notify.BeginChange(path, minSize) })
	return func() { n.reportWait(notify.EndWait) }
}

// noteResult tells the launcher if a call on g has failed because another rank was gone, or has succeeded after
// such a failure. It returns err, which is the result of the call.
//
// The report is made here and not when the group aborts. Suppose that rank 2 has done its work and exits without
// Close, while rank 0 is still saving the results. That aborts the group on rank 0, but rank 0 makes no further
// call. If the saving fails, rank 2 is not to blame.
func (g *Group) noteResult(err error) error {
	// This function must be small enough to be inlined, because a call would be a measurable part of a short message.
	if err != nil || g.cfg.notifier.hasNeeds.Load() {
		g.reportResult(err)
	}
	return err
}

// reportResult is the slow path of noteResult.
func (g *Group) reportResult(err error) {
	err = g.noteMismatch(err)

	n := g.cfg.notifier
	switch {
	case !n.reportsWaits:
	case err != nil:
		n.callFailed(err, g.health.Err() != nil)
	case g.health.Err() == nil: // Wait may succeed for an operation that has preceded an abort
		n.recovered()
	}
}

// recovered tells the launcher that a call has succeeded after earlier calls failed for lack of a rank. The
// missing ranks then no longer explain a later failure of this process.
func (n *notifier) recovered() {
	n.mu.Lock()
	defer n.mu.Unlock()

	if hadNeeds := n.hasNeeds.Swap(false); hadNeeds {
		n.report(notify.Recover)
	}
}

// callFailed reports err if it says that another rank is gone. aborted is whether the group of the call is no longer usable.
func (n *notifier) callFailed(err error, aborted bool) {
	e, ok := errors.AsType[*RankError](err)
	if namesPeer := ok && e.Rank >= 0 && e.LaunchRank != n.launchRank; !namesPeer {
		return
	}
	if isGone := errors.Is(e, ErrPeerLost) || errors.Is(e, ErrPeerLeft) || errors.Is(e, ErrClosed); !isGone {
		return
	}

	n.mu.Lock()
	defer n.mu.Unlock()

	reason := need{launchRank: e.LaunchRank, aborted: aborted}
	repeatsAfterRecovery := !n.hasNeeds.Load() && len(n.needs) < maxNeeds
	if !slices.Contains(n.needs, reason) || repeatsAfterRecovery {
		n.needs = append(n.needs, reason)
		n.hasNeeds.Store(true)
		n.report(func(path string) error { return notify.Need(path, e.LaunchRank) })
	}
}

// finished reports that the job has finished without this process.
func (n *notifier) finished() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.write(notify.State{Finished: true})
}

// refused reports that the running job has other settings than this process.
func (n *notifier) refused() {
	if n.hasJobRanks {
		n.report(func(path string) error { return notify.Refuse(path, n.groupName) })
	}
}

// entered reports that this process is a member of a new group.
func (n *notifier) entered(generation *membership.Generation) {
	n.mu.Lock()
	defer n.mu.Unlock()

	n.open++
	switch {
	case !n.hasJobRanks, generation.HasDuplicateName(): // the group that had the name first speaks for the job
		n.report(notify.Share)
	case !generation.IsSubgroup():
		n.write(notify.State{
			Group: notify.Group{ID: generation.ID, Generation: generation.Generation, Size: len(generation.Members)},
			Lost:  generation.Lost,
		})
	case n.state.Awaited != nil: // the program has gone on after the timeout
		recovered := n.state
		recovered.Awaited = nil
		n.write(recovered)
	}
}

// closed reports that a group for which entered was called has been closed.
func (n *notifier) closed() {
	n.mu.Lock()
	defer n.mu.Unlock()

	n.open--
	if n.open == 0 && n.groupName != "" && n.state.IsMember() {
		n.report(func(path string) error { return notify.Release(path, n.groupName) })
	}
}

// timedOut reports that a timeout has named the given launch rank as the straggler.
func (n *notifier) timedOut(awaited int) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if s := n.state; s.IsMember() {
		s.Awaited = &awaited
		n.write(s)
	}
}

// write appends s to the file. The caller holds n.mu.
func (n *notifier) write(s notify.State) {
	if !n.hasJobRanks {
		return
	}

	// The new state replaces the needed ranks in the file.
	n.needs = nil
	n.hasNeeds.Store(false)

	n.state = s
	s.GroupName = n.groupName
	n.report(func(path string) error { return notify.Append(path, s) })
}

// reportWait is like report for a line that only "ringo run" accepts: one of notify.Waits or notify.Evictions.
func (n *notifier) reportWait(update func(path string) error) {
	if n.reportsWaits {
		n.report(update)
	}
}

// report calls update with the file, if there is one.
func (n *notifier) report(update func(path string) error) {
	if n.path == "" {
		return
	}
	if err := update(n.path); err != nil {
		n.logger.Warn("cannot write RINGO_NOTIFY_FILE, so the launcher may misjudge the job's result",
			"cause", err, cause.InvalidSetting.Attr())
	}
}
