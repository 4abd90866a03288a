package allreduce

import (
	"log/slog"
	"sync"

	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/notify"
	"github.com/ringo-ccl/ringo/internal/report/cause"
)

// A notifier tells the launcher what part this process has in the job; see package notify. The groups that
// derive from one call of Join share one. It is safe for concurrent use.
type notifier struct {
	path        string // "" if no launcher listens
	hasJobRanks bool   // the groups are the launcher's, or may stand in for it
	standIn     string // see notify.State.StandIn
	logger      *slog.Logger

	mu    sync.Mutex
	state notify.State // as last written
	open  int          // groups
}

func (c *Config) newNotifier() *notifier {
	n := &notifier{logger: c.Logger.With("rank", c.Rank)}
	n.hasJobRanks = c.scope >= env.Ranks
	if c.scope == env.Ranks { // the program may have no other group
		n.standIn = c.Name
	}
	if isPrivate := c.WorldSize == 1 && !n.hasJobRanks; !isPrivate {
		n.path = c.getenvUnscoped(notify.Variable)
	}
	return n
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
		n.report(func(path string) error { return notify.Refuse(path, n.standIn) })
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
	if n.open == 0 && n.standIn != "" && n.state.IsMember() {
		n.report(func(path string) error { return notify.Release(path, n.standIn) })
	}
}

// timedOut reports that a timeout has expired while this process was waiting for the given launch rank.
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

	n.state = s
	s.StandIn = n.standIn
	n.report(func(path string) error { return notify.Append(path, s) })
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
