package ddp

import (
	"errors"
	"os"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/notify"
)

// reportShortage tells the launcher that the job waits for replacements of the ranks that it has just lost. The
// launcher does not replace a rank that has exited with status 0. With this report, it can tell that the job is
// waiting in vain, and end the wait early. The caller must call end when the wait is over.
func (j *Job) reportShortage() (end func()) {
	path, accepted := j.waitsFile(j.whole)
	leftOnRequest := j.history.leaveSeenIn > j.commits // then the wait ends in a stop and not a failure; see giveUpWaiting
	if !accepted || leftOnRequest {
		return func() {}
	}

	warn := func(err error) {
		if err != nil {
			j.logger().Warn("cannot write RINGO_NOTIFY_FILE, so the launcher may misjudge the wait for replacements", "cause", err)
		}
	}

	var lost []int
	for _, m := range j.whole.Lost() {
		lost = append(lost, m.LaunchRank)
	}
	warn(errors.Join(notify.Need(path, lost...), notify.BeginChange(path, j.minSize)))
	return func() { warn(notify.EndWait(path)) }
}

// waitsFile returns the launcher's file, and whether it accepts the waits of this member of g.
func (j *Job) waitsFile(g *allreduce.Group) (path string, accepted bool) {
	path = os.Getenv(notify.Variable)
	hasJobRanks := launcherGroupOf(&j.cfg.Group).Scope(env.Get) >= env.Ranks
	self := g.Members()[g.Rank()]
	return path, hasJobRanks && notify.AcceptsWaits(path, self.LaunchRank)
}
