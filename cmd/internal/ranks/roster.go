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
	// incomplete is set once a process that has called Join has exited without a replacement. The first
	// Join waits for all ranks, so the processes that remain cannot start the job again.
	incomplete bool
}

// needs reports whether a process of rank that has the given part counts for the job. It does not if a
// group has completed without it, after it had failed.
func (r *roster) needs(rank int, part notify.State) bool {
	return part.IsMember() && !slices.Contains(r.lost, rank)
}

// lacksMember reports whether members have succeeded, but not all of any group.
func (r *roster) lacksMember() bool { return len(r.successes) > 0 && !r.completed }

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
