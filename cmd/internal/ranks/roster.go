package ranks

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/control/notify"
)

// A roster follows the part that each process has in a job that can lose and gain ranks. See package
// notify. The zero roster learns nothing, as with a program that does not use the library.
type roster struct {
	successes map[notify.Group]int // number of members that have exited with 0, by their last group
	completed bool                 // all members of some group have
	lost      []int                // the ranks that had failed before that group; a frozen one never exits

	exits        map[notify.Group]int // number of members that have exited in any way, by their last group
	last         notify.State         // of a member of the newest group in exits
	failed       []int                // the rank of each process that has failed
	anySucceeded bool                 // some process has exited with 0, whether or not it was a member

	evicted map[string]bool // by member ID

	// incomplete is set once a process that has called Join has exited without a replacement. The first
	// Join waits for all ranks, so the processes that remain cannot start the job again.
	incomplete bool
}

// needs reports whether a process of rank that has the given part counts for the job. It does not if a
// group has completed without it, after it had failed.
func (r *roster) needs(rank int, part notify.State) bool {
	return part.IsMember() && !slices.Contains(r.lost, rank)
}

// lacksReport reports whether a member of the last group has succeeded, and others are unaccounted for. They are
// still running, or were unable to report that they had joined that group.
func (r *roster) lacksReport() bool {
	group := r.last.Group
	return !r.completed && r.successes[group] > 0 && r.exits[group] < group.Size
}

// mayBeMember reports whether a process with the given part may be a member although it has not said so.
//
// Suppose that a spare has taken the place of a failed rank in a group of three, but cannot write its file. Two
// members exit with 0 while the spare is saving the results. Their reports show that there is a third member, so
// the spare must not be stopped as unused.
//
// If no process could report, all that is known is that one rank has failed and another has succeeded. A spare
// may have made that possible.
func (r *roster) mayBeMember(part notify.State) bool {
	if part.IsMember() || part.Finished || part.Refused {
		return false
	}

	nobodyReports := len(r.exits) == 0 && part.Waits.Joining == 0
	mayHaveRecovered := len(r.failed) > 0 && r.anySucceeded
	return r.lacksReport() || (nobodyReports && mayHaveRecovered)
}

// hasSucceeded reports whether all members of one group have exited with status 0. No process may be running.
func (r *roster) hasSucceeded() bool {
	if !r.lacksReport() {
		return r.completed
	}

	// It is not known which processes were the remaining members of the last group. They have succeeded if the
	// only ranks that have failed are those that the group had lost.
	mayBeFailedMember := func(rank int) bool { return !slices.Contains(r.last.Lost, rank) }
	return !slices.ContainsFunc(r.failed, mayBeFailedMember)
}

// recordEvictions records the members that a process with the given part has seen evicted.
func (r *roster) recordEvictions(part notify.State) {
	if r.evicted == nil {
		r.evicted = map[string]bool{}
	}
	for _, id := range part.Evictions.Evicted {
		r.evicted[id] = true
	}
}

// isExcluded reports whether the job has evicted a process with the given part.
func (r *roster) isExcluded(part notify.State) bool { return r.evicted[part.Evictions.Self] }

// recordExit records the outcome of any process.
func (r *roster) recordExit(o Outcome) {
	r.recordEvictions(o.Part)

	switch {
	case o.Unused:
	case o.Failed():
		r.failed = append(r.failed, o.Rank)
	default:
		r.anySucceeded = true
	}

	if o.Part.IsMember() {
		if r.exits == nil {
			r.exits = map[notify.Group]int{}
		}
		r.exits[o.Part.Group]++
		if o.Part.Group.Generation >= r.last.Group.Generation {
			r.last = o.Part
		}
	}
}

// recordFinal records the outcome of a process that is not restarted.
func (r *roster) recordFinal(o Outcome) {
	if o.Part.IsMember() || o.Part.Finished {
		r.incomplete = true
	}

	if o.Part.IsMember() && !o.Failed() {
		if r.successes == nil {
			r.successes = map[notify.Group]int{}
		}
		group := o.Part.Group
		r.successes[group]++
		if r.successes[group] == group.Size {
			r.completed = true
			r.lost = o.Part.Lost
		}
	}
}
