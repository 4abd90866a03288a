package hostmem

import (
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/report/bytesize"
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

// The cached amount is used only for a request of at most 1/cacheFraction of it, and only for cacheLifetime.
// Other processes may have taken memory in that time, but hardly so much that such a small request no longer
// fits.
const (
	cacheFraction = 64
	cacheLifetime = 100 * time.Millisecond
)

// reserve deducts n bytes and returns true if the cached value is recent and much larger than n.
func (c *availableCache) reserve(n int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	if n > c.left/cacheFraction || time.Since(c.when) > cacheLifetime {
		return false
	}
	c.left -= n
	return true
}

func (c *availableCache) update(left int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.left = left
	c.when = time.Now()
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

	a, known := available()
	if !known || n <= a.left {
		lastAvailable.update(a.left - n)
		return nil
	}

	left := bytesize.Format(a.left >> 20 << 20) // whole MiB
	return fmt.Errorf("%w: requested %v, but only %v is left of %s; allocate less, or %s",
		syscall.ENOMEM, bytesize.Format(n), left, a.limit, a.fix)
}
