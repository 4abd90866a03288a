package health

import (
	"slices"
	"sync"
	"sync/atomic"
)

// Related holds the monitors of all open groups that derive from one call of Join in this process: the original
// group, its subgroups, and the results of Shrink and Grow. The zero value is empty.
type Related struct {
	timeouts atomic.Uint64 // see Monitor.Timeouts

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
		r.closed += m.Ops.Begun()
	}
}

// collectives returns the number of collectives that the groups have begun.
func (r *Related) collectives() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()

	n := r.closed
	for _, m := range r.monitors {
		n += m.Ops.Begun()
	}
	return n
}

// Numbers returns the Config.Number of each open subgroup.
func (r *Related) Numbers() []int {
	var numbers []int
	for _, m := range r.open() {
		if m.cfg.Number > 0 {
			numbers = append(numbers, m.cfg.Number)
		}
	}
	return numbers
}

func (r *Related) open() []*Monitor {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.monitors)
}
