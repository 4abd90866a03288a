package ranks

import (
	"slices"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/notify"
)

// exclusionGrace is the time in which a process that the job has excluded may exit with its own error, or call Join
// again. It is not FailureGrace, which may be longer than the others are willing to wait for a replacement.
const exclusionGrace = 2 * time.Second

// rejoinGrace replaces exclusionGrace for a process that intends to call Join again, and starts anew with each of its
// signs of life. The reason of the eviction cannot tell whether such a process is healthy: one that is frozen is
// evicted for being late, just like one that is loading its data.
const rejoinGrace = 5 * notify.AliveInterval

// killExcluded kills the processes that the running job has excluded, and that have not reacted in
// time. Their exits are then failures like any other. The survivors report an eviction before they
// have a new group, because that group may need the replacement.
//
// An excluded process may be healthy, and may call Join again later or do other work. It is therefore killed only if
// a restart is left for it, or if the job needs its exit. If the members finish without it, dismiss stops it.
func (c *Supervisor) killExcluded() {
	if c.state != running {
		return
	}
	parts := c.parts()
	overdue := c.findOverdue(parts)
	mustKill := c.needsExitOf(overdue, parts)

	restarts := c.Restarts
	for _, p := range overdue {
		if p.killedAsExcluded {
			restarts-- // its exit is on its way
		}
	}
	for _, p := range overdue {
		if !p.killedAsExcluded && (restarts > 0 || mustKill) {
			restarts--
			p.killedAsExcluded = true
			p.Forward(syscall.SIGKILL) // a frozen process handles no other signal
		}
	}
}

// needsExitOf reports whether only the exits of the overdue processes can end a job that has no way to succeed.
func (c *Supervisor) needsExitOf(overdue []*supervised, parts []notify.State) bool {
	// The members are too few to continue. With KeepGoing, another failure would not end their wait.
	mostProcesses := c.mostProcesses() - len(overdue)
	waitsInVain := func(part notify.State) bool { return part.Waits.MinSize > mostProcesses }
	if !c.KeepGoing && slices.ContainsFunc(parts, waitsInVain) {
		return true
	}

	for rank, p := range c.processes {
		if p != nil && !slices.Contains(overdue, p) && c.mayHaveWork(rank) {
			return false
		}
	}
	return true // all members have exited without finishing the job
}

// findOverdue returns the excluded processes whose grace period is over. parts is the result of c.parts.
//
// It must be called every recheckInterval. It counts these calls instead of reading the clock, so that the time
// during which Ctrl-Z has suspended the job does not count.
func (c *Supervisor) findOverdue(parts []notify.State) (overdue []*supervised) {
	for _, part := range parts {
		c.roster.recordEvictions(part)
	}

	for rank, p := range c.processes {
		if p == nil {
			continue
		}

		reported := parts[rank].Evictions
		if c.roster.isExcluded(parts[rank]) && reported.Alive == p.lastAlive {
			p.excludedFor += recheckInterval
		} else {
			p.excludedFor = 0
		}
		p.lastAlive = reported.Alive

		grace := exclusionGrace
		if reported.Rejoins {
			grace = rejoinGrace
		}
		if p.excludedFor > grace {
			overdue = append(overdue, p)
		}
	}
	return overdue
}
