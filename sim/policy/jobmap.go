package policy

import (
	"maps"

	"github.com/ringo-ccl/ringo/sim"
)

// A jobMap holds a value for each unfinished job. It forgets the jobs that have ended whenever it has
// doubled in size, which takes constant time per job. The zero value is an empty map.
type jobMap[V any] struct {
	values  map[*sim.JobState]V
	sweepAt int // size at which put next looks for jobs that have ended
}

// get returns the value of j, or the zero value if there is none.
func (m *jobMap[V]) get(j *sim.JobState) V { return m.values[j] }

// lookup returns the value of j, and reports whether there is one.
func (m *jobMap[V]) lookup(j *sim.JobState) (V, bool) {
	value, ok := m.values[j]
	return value, ok
}

// put sets the value of j.
func (m *jobMap[V]) put(j *sim.JobState, value V) {
	if m.values == nil {
		m.values = map[*sim.JobState]V{}
	}
	if len(m.values) >= m.sweepAt {
		const minSize = 64
		forgetEnded(m.values)
		m.sweepAt = max(2*len(m.values), minSize)
	}
	m.values[j] = value
}

// forgetEnded deletes the entries of jobs that have ended.
func forgetEnded[V any](byJob map[*sim.JobState]V) {
	maps.DeleteFunc(byJob, func(j *sim.JobState, _ V) bool { return j.Ended })
}
