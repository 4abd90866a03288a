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
	path    string // "" if no launcher listens to this group
	standIn string // see notify.State.StandIn
	logger  *slog.Logger

	mu    sync.Mutex
	state notify.State // as last written
}

func (c *Config) newNotifier() *notifier {
	n := &notifier{logger: c.Logger.With("rank", c.Rank)}
	switch c.scope {
	case env.Job:
		n.path = c.getenv(notify.Variable)
	case env.Ranks: // the program may have no other group
		n.path = c.getenvUnscoped(notify.Variable)
		n.standIn = c.Name
	}
	return n
}

// finished reports that the job has finished without this process.
func (n *notifier) finished() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.write(notify.State{Finished: true})
}

// entered reports that this process is a member of a new group.
func (n *notifier) entered(generation *membership.Generation) {
	n.mu.Lock()
	defer n.mu.Unlock()

	switch {
	case generation.HasDuplicateName(): // the group that had the name first speaks for the job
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
	n.state = s
	if n.path == "" {
		return
	}

	s.StandIn = n.standIn
	if err := notify.Append(n.path, s); err != nil {
		n.logger.Warn("cannot write RINGO_NOTIFY_FILE, so the launcher may misjudge the job's result",
			"cause", err, cause.InvalidSetting.Attr())
	}
}
