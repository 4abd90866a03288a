package sim

import (
	"slices"

	"github.com/ringo-ccl/ringo/sim/internal/deque"
)

// A jobList is a set of jobs, sorted in submission order.
type jobList struct{ deque.List[*JobState] }

// add adds j, which must not be in l.
func (l *jobList) add(j *JobState) {
	i, _ := slices.BinarySearchFunc(l.All(), j, bySubmission)
	l.Insert(i, j)
}

// remove deletes j if it is in l.
func (l *jobList) remove(j *JobState) {
	if i, found := slices.BinarySearchFunc(l.All(), j, bySubmission); found {
		l.Delete(i)
	}
}

func bySubmission(a, b *JobState) int { return a.seq - b.seq }
