package buffers

import (
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/sys/hostmem"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
)

// hugePageCandidates moves frequently used non-shared memory to huge pages, which is called collapsing it.
// Cross-memory attach, with which local ranks read such memory, pins it page by page, so huge pages make it up
// to three times as fast. pages has an entry for each range of addresses that could be one huge page, and
// counts the bytes of that range that operations have used. Buffers of varying length and slices of one array
// therefore count together.
//
// Collapsing a page takes up to several milliseconds, so a goroutine does it while the calls go on. The zero value is ready
// to use, and the owner must call close.
type hugePageCandidates struct {
	pages map[uintptr]pageState

	// The goroutine owns batch while running is set.
	batch   []attempt
	running atomic.Bool
	closed  atomic.Bool
	worker  sync.WaitGroup
}

// An attempt is the collapsing of one page.
type attempt struct {
	page      uintptr
	succeeded bool
}

// A pageState describes one huge page's range of addresses.
type pageState struct {
	used    int  // bytes since the latest attempt to collapse it
	tried   bool // there has been such an attempt
	wasHuge bool // and it has succeeded
}

// isDue reports whether the page should be collapsed now.
func (p pageState) isDue() bool {
	if p.tried {
		return p.used >= retryAfter
	}
	return p.used >= collapseAfter
}

const (
	// collapseAfter is the number of used bytes after which a range is collapsed. By then, a huge page would have
	// saved about a millisecond, which is the least that creating one takes.
	collapseAfter = 8 * hostmem.HugePageSize
	// retryAfter is the count at which a page is collapsed again, because the Go runtime may have released it and
	// reused its addresses. If it is still huge, that takes only a system call.
	retryAfter = 8 * collapseAfter
	// maxCandidates limits the number of tracked pages.
	maxCandidates = 4096
)

// record counts a use of m, and begins to collapse its pages that are due. It reports whether most of m is known to
// be in huge pages.
func (c *hugePageCandidates) record(m mem.Memory) (isHuge bool) {
	if m.Len() < lane.MinCMA || m.Kind() != mem.Host {
		return false
	}
	if c.pages == nil || len(c.pages) >= maxCandidates {
		c.pages = map[uintptr]pageState{}
	}

	isIdle := !c.running.Load()
	if isIdle {
		for _, a := range c.batch {
			c.pages[a.page] = pageState{tried: true, wasHuge: a.succeeded}
		}
		c.batch = c.batch[:0]
	}

	hugeBytes := 0
	for off := 0; off < m.Len(); {
		address := m.Address() + uintptr(off)
		page := address / hostmem.HugePageSize
		restOfPage := hostmem.HugePageSize - int(address%hostmem.HugePageSize)
		used := min(m.Len()-off, restOfPage)

		state := c.pages[page]
		if state.wasHuge {
			hugeBytes += used
		}
		if !state.isDue() {
			state.used += used
			c.pages[page] = state
		} else if isIdle {
			c.batch = append(c.batch, attempt{page: page})
		}
		off += used
	}

	if isIdle && len(c.batch) > 0 && !c.closed.Load() {
		c.running.Store(true)
		c.worker.Go(c.collapse)
	}
	return hugeBytes > m.Len()/2
}

// collapse makes the attempts of the batch.
func (c *hugePageCandidates) collapse() {
	defer c.running.Store(false)
	for i := 0; i < len(c.batch) && !c.closed.Load(); i++ {
		a := &c.batch[i]
		a.succeeded = hostmem.Collapse(a.page * hostmem.HugePageSize)
	}
}

// close waits for the page that is being collapsed, if there is one.
func (c *hugePageCandidates) close() {
	c.closed.Store(true)
	c.worker.Wait()
}
