package allreduce

import (
	"github.com/ringo-ccl/ringo/internal/control/notify"
	"github.com/ringo-ccl/ringo/internal/report/cause"
)

// notifyMembership tells the launcher that this process is a member of g, unless g is a subgroup.
func (g *Group) notifyMembership() {
	generation := g.mesh.Generation
	if generation.IsSubgroup() {
		return
	}
	g.cfg.notifyLauncher(notify.State{
		Group: notify.Group{ID: generation.ID, Generation: g.Generation(), Size: g.size},
		Lost:  generation.Lost,
	})
}

// notifyLauncher appends s to the file that RINGO_NOTIFY_FILE names, if any.
func (c *Config) notifyLauncher(s notify.State) {
	path := c.getenv(notify.Variable)
	isPrivate := c.launch.Store == "" // the group is not the one that the launcher has started
	if path == "" || isPrivate {
		return
	}

	if err := notify.Append(path, s); err != nil {
		c.Logger.Warn("cannot write RINGO_NOTIFY_FILE, so the launcher may misjudge the job's result",
			"rank", c.Rank, "cause", err, cause.InvalidSetting.Attr())
	}
}
