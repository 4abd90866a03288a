package ddp

import (
	"errors"
	"os"

	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/notify"
)

// reportShortage tells the launcher that the job waits for replacements of the ranks that it has just lost. The
// launcher does not replace a rank that has exited with status 0. With this report, it can tell that the job is
// waiting in vain, and end the wait early. The caller must call end when the wait is over.
func (j *Job) reportShortage() (end func()) {
	path := os.Getenv(notify.Variable)
	hasJobRanks := launcherGroupOf(&j.cfg.Group).Scope(os.Getenv) >= env.Ranks
	self := j.whole.Members()[j.whole.Rank()]
	leftOnRequest := j.history.leaveSeenIn > j.commits // then the wait ends in a stop and not a failure; see giveUpWaiting
	if !hasJobRanks || leftOnRequest || !notify.AcceptsWaits(path, self.LaunchRank) {
		return func() {}
	}

	warn := func(err error) {
		if err != nil {
			j.Logger().Warn("cannot write RINGO_NOTIFY_FILE, so the launcher may misjudge the wait for replacements", "cause", err)
		}
	}

	var lost []int
	for _, m := range j.whole.Lost() {
		lost = append(lost, m.LaunchRank)
	}
	warn(errors.Join(notify.Need(path, lost...), notify.BeginChange(path, j.minSize)))
	return func() { warn(notify.EndWait(path)) }
}
