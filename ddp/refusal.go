package ddp

import (
	"cmp"
	"errors"
	"os"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/notify"
)

// isRefused reports whether a replacement of this rank would probably fail with cause too. That is so if another job
// has taken over the checkpoints, or if this rank has come to a running job that it does not fit.
func (j *Job) isRefused(cause error) bool {
	if errors.Is(cause, ErrSuperseded) {
		return true
	}

	joinedLater := j.Joining() || (j.joinedAt > 0 && !j.leader)
	wouldRecur := errors.Is(cause, allreduce.ErrMismatch) || errors.Is(cause, allreduce.ErrNotSupported)
	return joinedLater && wouldRecur
}

// reportRefusal tells the launcher, through RINGO_NOTIFY_FILE, not to replace this process. It cannot use an
// exit status for that, because the program chooses the status.
func (j *Job) reportRefusal() {
	path := os.Getenv(notify.Variable)
	group := launcherGroupOf(&j.cfg.Group)
	scope := group.Scope(env.Get)
	if path == "" || scope < env.Ranks {
		return
	}

	groupName := ""
	if scope == env.Ranks {
		groupName = cmp.Or(group.Name, launcher.DefaultName)
	}
	if err := notify.Refuse(path, groupName); err != nil {
		j.logger().Warn("cannot write RINGO_NOTIFY_FILE, so the launcher may restart this rank in vain", "cause", err)
	}
}

// launcherGroupOf returns the settings of c that determine what its group shares with the launcher's job.
func launcherGroupOf(c *allreduce.Config) launcher.Group {
	return launcher.Group{Name: c.Name, Rank: c.Rank, WorldSize: c.WorldSize, HasStore: c.Store != nil}
}
