package ranks

import (
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/notify"
)

// An EarlyExit is the exit of a process that has not failed, but that another rank still needed.
//
// Such an exit is never a fault by itself. The program may not use the library, or its ranks may form smaller
// groups, or they may shrink their group and go on. The evidence is always a report of the other rank, which is
// either waiting in vain or has failed; see notify.Waits.
type EarlyExit struct {
	Outcome
	NeededBy int // the other rank
}

// mayBeNeededBy reports whether o is the exit of a process that ended by itself without a failure, and that a
// process with the given part can mean when it names the rank of o.
func (o *Outcome) mayBeNeededBy(part notify.State) bool {
	// Otherwise o is a replacement, and the other process has missed its predecessor.
	isContemporary := o.Part.IsMember() == part.IsMember() && o.Part.Group.Generation <= part.Group.Generation

	hasRun := o.PID != 0 // a rank has the zero Outcome if all its processes were unused
	return hasRun && !o.Failed() && !o.Stopped && isContemporary
}

// EarlyExitBehind returns the early exit that has made a process fail, or nil if there is none. outcomes is the
// result of Supervisor.Run.
//
// The process may have needed a rank that had itself given up because of a third one, so the search follows the
// reports to a rank that needed no other.
func EarlyExitBehind(failed *Outcome, outcomes []Outcome) *EarlyExit {
	visited := map[int]bool{failed.Rank: true}
	pending := []*Outcome{failed}
	for len(pending) > 0 {
		waiter := pending[0]
		pending = pending[1:]

		for _, rank := range waiter.Part.Waits.Needed {
			if rank < 0 || rank >= len(outcomes) || visited[rank] {
				continue
			}
			visited[rank] = true

			needed := &outcomes[rank]
			if len(needed.Part.Waits.Needed) == 0 && needed.mayBeNeededBy(waiter.Part) {
				return &EarlyExit{Outcome: *needed, NeededBy: waiter.Rank}
			}
			pending = append(pending, needed)
		}
	}
	return nil
}

// EarlyExit returns, after Run, the early exit for which the Supervisor has ended the job, or nil.
func (c *Supervisor) EarlyExit() *EarlyExit { return c.earlyExit }

// checkEarlyExits ends a running job once a process has waited for FailureGrace because of an early exit.
//
// The wait cannot succeed with the processes of this Supervisor. The program may still give it up and continue in
// another way, however, so it gets the same time as after a failure.
func (c *Supervisor) checkEarlyExits() {
	var e *EarlyExit
	if c.state == running {
		e = c.findAwaitedExit()
	}

	switch {
	case e == nil:
		c.waitEnds = time.Time{}
	case c.waitEnds.IsZero():
		// Even without a grace period, the wait must be seen twice, since the report of its end may be on its way.
		c.waitEnds = time.Now().Add(c.FailureGrace)
		if c.OnEarlyExit != nil {
			c.OnEarlyExit(*e)
		}
	case !time.Now().Before(c.waitEnds):
		c.earlyExit = e
		c.failed = true
		c.terminate(syscall.SIGTERM, killGrace, fmt.Sprintf("the job cannot go on without rank %d", e.Rank))
	}
}

// findAwaitedExit returns an early exit because of which a running process is waiting in vain, or nil.
func (c *Supervisor) findAwaitedExit() *EarlyExit {
	if c.alive == len(c.processes) {
		return nil
	}

	parts := c.parts()

	// Join needs all ranks only for a new group. While members are at work, it may be waiting for them to admit
	// the process instead.
	isAtWork := func(part notify.State) bool { return part.IsMember() && part.Waits.Joining == 0 }
	formsNewGroup := !slices.ContainsFunc(parts, isAtWork)

	mostProcesses := c.mostProcesses()
	for rank, exited := range c.outcomes {
		if c.processes[rank] != nil {
			continue
		}

		for waiter, part := range parts {
			waits := part.Waits
			blocksJoin := formsNewGroup && rank < waits.Joining && waiter < waits.Joining // a spare only stands by
			blocksChange := mostProcesses < waits.MinSize && slices.Contains(waits.Needed, rank)
			if (blocksJoin || blocksChange) && exited.mayBeNeededBy(part) {
				return &EarlyExit{Outcome: exited, NeededBy: waiter}
			}
		}
	}
	return nil
}
