// Package lifetime tracks whether device memory is in use or freed. Its address cannot tell, because a later allocation
// often gets the same one.
package lifetime

import "sync/atomic"

// freed is so negative that later calls of Hold cannot bring the count back to 0.
const freed = -1 << 62

// A State belongs to one range of memory. The zero value is allocated and unused. It is safe for concurrent use.
type State struct{ holds atomic.Int64 }

// Hold makes Free fail until Release is called.
func (s *State) Hold() { s.holds.Add(1) }

// Release undoes a call of Hold.
func (s *State) Release() { s.holds.Add(-1) }

// Free marks the memory as freed, and reports whether it did. It does nothing if the memory is held or already freed.
func (s *State) Free() bool { return s.holds.CompareAndSwap(0, freed) }

// IsFreed reports whether Free has succeeded. s may be nil.
func (s *State) IsFreed() bool { return s != nil && s.holds.Load() < 0 }
