package buffers

import (
	"github.com/ringo-ccl/ringo/internal/sys/hostmem"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
)

// hugePageCandidates moves frequently used non-shared memory to huge pages, which is called collapsing it.
// Cross-memory attach, with which local ranks read such memory, pins it page by page, so huge pages make it up
// to three times as fast. The map has an entry for each range of addresses that could be one huge page, and
// counts the bytes of that range that operations have used. Buffers of varying length and slices of one array
// therefore count together.
type hugePageCandidates map[uintptr]pageState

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
	// bytesPerCollapse limits how much collapsing delays one operation. An operation may collapse one page, plus
	// one for every bytesPerCollapse bytes of its buffer.
	bytesPerCollapse = 4 * hostmem.HugePageSize
	// maxCandidates limits the number of tracked pages.
	maxCandidates = 4096
)

// record counts a use of m, and collapses some of the pages that are due. It reports whether most of m is known to
// be in huge pages.
func (c hugePageCandidates) record(m mem.Memory) (isHuge bool) {
	if m.Len() < lane.MinCMA || m.Kind() != mem.Host {
		return false
	}
	if len(c) >= maxCandidates {
		clear(c)
	}

	allowed := 1 + m.Len()/bytesPerCollapse
	hugeBytes := 0
	for off := 0; off < m.Len(); {
		address := m.Address() + uintptr(off)
		page := address / hostmem.HugePageSize
		restOfPage := hostmem.HugePageSize - int(address%hostmem.HugePageSize)
		used := min(m.Len()-off, restOfPage)

		state := c[page]
		if state.wasHuge {
			hugeBytes += used
		}
		if !state.isDue() {
			state.used += used
		} else if allowed > 0 {
			allowed--
			state = pageState{tried: true, wasHuge: hostmem.Collapse(m.Bytes(), off)}
		}
		c[page] = state
		off += used
	}
	return hugeBytes > m.Len()/2
}
