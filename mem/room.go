package mem

import (
	"fmt"
	"sync"
	"syscall"
	"time"
)

// availability is how much memory this process can still be given.
type availability struct {
	left  int    // bytes, without swapping
	limit string // what sets the limit, for people
	fix   string // how to raise it
}

// availableCache is memory that was left a moment ago. To ask the system costs more than to make a small group of ranks.
type availableCache struct {
	mu   sync.Mutex
	left int
	when time.Time
}

var lastAvailable availableCache

// reserve says that n bytes are so little of what was left that nobody needs to ask again.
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

// CheckAvailable returns an error that wraps ENOMEM if this process cannot be given n more bytes: the
// machine, or a container or cgroup that holds the process, has less. The error names the limit. Ask
// before memory is touched: a system that has promised more than it has ends processes instead of
// refusing. Where the limits are not known, CheckRoom returns nil.
func CheckAvailable(n int) error {
	if lastAvailable.reserve(n) {
		return nil
	}
	r, known := available()
	if !known || n <= r.left {
		lastAvailable.update(r.left - n)
		return nil
	}
	// What is left is said in whole MiB.
	return fmt.Errorf("%w: %v are asked for, and %v are left of %s; ask for less, or %s", syscall.ENOMEM, byteSize(n), byteSize(r.left>>20<<20), r.limit, r.fix)
}
