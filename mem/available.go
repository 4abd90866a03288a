package mem

import (
	"fmt"
	"sync"
	"syscall"
	"time"
)

// availability describes how much more memory this process can allocate.
type availability struct {
	left  int    // bytes, without swapping
	limit string // description of the tightest limit, for error messages
	fix   string // how to raise that limit
}

// availableCache caches the amount of available memory, because reading it from the operating
// system takes longer than creating a small group.
type availableCache struct {
	mu   sync.Mutex
	left int
	when time.Time
}

var lastAvailable availableCache

// reserve deducts n bytes and returns true if the cached value is recent and much larger than n.
func (s *availableCache) reserve(n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n > s.left/64 || time.Since(s.when) > 100*time.Millisecond {
		return false
	}
	s.left -= n
	return true
}

func (s *availableCache) update(left int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.left, s.when = left, time.Now()
}

// CheckAvailable returns an error that wraps ENOMEM and names the limit if the host or one of the
// process's cgroups has fewer than n bytes available. It returns nil if the limits are unknown.
//
// Call it before touching new memory: with overcommit, the allocation itself succeeds and the OOM
// killer ends the process later.
func CheckAvailable(n int) error {
	if lastAvailable.reserve(n) {
		return nil
	}
	r, known := available()
	if !known || n <= r.left {
		lastAvailable.update(r.left - n)
		return nil
	}
	left := byteSize(r.left >> 20 << 20) // whole MiB
	return fmt.Errorf("%w: requested %v, but only %v is left of %s; allocate less, or %s",
		syscall.ENOMEM, byteSize(n), left, r.limit, r.fix)
}
