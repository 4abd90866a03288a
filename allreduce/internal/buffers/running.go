package buffers

import (
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/mem"
)

// A runningSet holds the bindings that are between Begin and End and use an entry. Only the goroutine that runs
// the collectives changes it; see Manager for when others may read it.
type runningSet [job.MaxInFlight]atomic.Pointer[Binding]

// add inserts b, which is not in s.
func (s *runningSet) add(b *Binding) {
	i := 0
	for s[i].Load() != nil {
		i++
	}
	b.place = &s[i]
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
	return s.find(func(b *Binding) bool { return b.src.entry() == e || b.dst.entry() == e }) != nil
}

// overlapping returns a binding with a buffer that overlaps buf, or nil.
func (s *runningSet) overlapping(buf mem.Memory) *Binding {
	return s.find(func(b *Binding) bool { return mem.Overlap(b.src.memory, buf) || mem.Overlap(b.dst.memory, buf) })
}

func (s *runningSet) find(matches func(*Binding) bool) *Binding {
	for i := range s {
		if b := s[i].Load(); b != nil && matches(b) {
			return b
		}
	}
	return nil
}
