package health

import (
	"slices"
	"sync"
)

// Related holds the open monitors of a group, its subgroups and its successors on one rank. The zero value
// is empty.
type Related struct {
	mu       sync.Mutex
	monitors []*Monitor
	closed   uint64 // the collectives of the monitors that have been removed
}

func (r *Related) add(m *Monitor) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.monitors = append(r.monitors, m)
}

// remove removes m, unless that has been done.
func (r *Related) remove(m *Monitor) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if i := slices.Index(r.monitors, m); i >= 0 {
		r.monitors = slices.Delete(r.monitors, i, i+1)
		r.closed += m.Progress.Begun()
	}
}

// collectives returns the number of collectives that the groups have begun.
func (r *Related) collectives() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()

	n := r.closed
	for _, m := range r.monitors {
		n += m.Progress.Begun()
	}
	return n
}
