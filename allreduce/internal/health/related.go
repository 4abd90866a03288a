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

// blockedGroup returns a group of this process in which an operation is waiting for another rank, with the
// name of the operation and that rank. It prefers own, and returns nil if there is no such group. A wait for work
// does not count, because it explains no delay.
func (r *Related) blockedGroup(own *blamer) (group *blamer, op string, peer int) {
	groups := []*blamer{own}
	for _, m := range r.open() {
		groups = append(groups, m.blamer)
	}

	for _, group := range groups {
		op, _ := group.ops.Operation()
		if op == "" || group.ops.OperationIdles() {
			continue
		}
		if peer := group.ops.WaitingFor(); peer >= 0 && peer != group.rank {
			return group, op, peer
		}
	}
	return nil, "", -1
}
