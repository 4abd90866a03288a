package buffers

import (
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/job"
)

// A runningSet holds the bindings that are between Begin and End and use an entry. Only the goroutine that runs
// the collectives changes it; see Manager for when others may read it.
type runningSet struct {
	places [job.MaxInFlight]atomic.Pointer[Binding]
	latest uint // index of the place that add has used last
}

// add inserts b, which is not in s.
func (s *runningSet) add(b *Binding) {
	// Calls end in the order in which they began, so the latest place or the one after it is almost always free.
	for s.places[s.latest].Load() != nil {
		s.latest = (s.latest + 1) % job.MaxInFlight
	}
	b.place = &s.places[s.latest]
	b.place.Store(b)
}

// remove deletes b, if it is in s.
func (s *runningSet) remove(b *Binding) {
	if b.place != nil {
		b.place.Store(nil)
		b.place = nil
	}
}

// uses reports whether a binding refers to e.
func (s *runningSet) uses(e *entry) bool {
	for i := range s.places {
		if b := s.places[i].Load(); b != nil && (b.src.entry() == e || b.dst.entry() == e) {
			return true
		}
	}
	return false
}
