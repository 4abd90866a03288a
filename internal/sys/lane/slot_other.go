//go:build !amd64 || purego || race

package lane

import "sync/atomic"

// loadsPerAttempt is the number of loads that take about as long as an attempt with a pause does on amd64.
const loadsPerAttempt = 16

// poll reports whether *word has reached least within so many attempts, which must be positive.
func poll(word *uint64, least uint64, _ []byte, attempts int) bool {
	for range 1 + (attempts-1)*loadsPerAttempt {
		if atomic.LoadUint64(word) >= least {
			return true
		}
	}
	return false
}

// fill copies data to s.data[offset:], and then stores label and state.
func fill(s *Slot, offset int, data []byte, label, state uint64, _ *Slot) {
	copy(s.data[offset:], data)
	s.Label = label
	StoreRelease(&s.state, state)
}
