package buffers

import "github.com/ringo-ccl/ringo/mem"

// hugePageCandidates moves frequently used non-shared memory to huge pages. Cross-memory attach pins
// page by page, so huge pages make it up to three times as fast. For each huge page's range of addresses,
// the map counts the bytes that operations have used. Buffers of varying length and slices of one
// array therefore count together.
type hugePageCandidates map[uintptr]int

const (
	// minCandidate is the length in bytes of the shortest buffer that is counted. Shorter ones are staged.
	minCandidate = 128 << 10
	// collapseAfter is the count at which a huge page would have saved about a millisecond, the least that
	// creating it takes.
	collapseAfter = 8 * mem.HugePageSize
	// bytesPerCollapse limits the delay: one use collapses one page, and another for each of these in its length.
	bytesPerCollapse = 4 * mem.HugePageSize
	// maxCandidates limits the number of tracked pages.
	maxCandidates = 4096
	// collapsed and refused are the counts of pages that need no more work, because the kernel has made them huge
	// or cannot.
	collapsed = -1
	refused   = -2
)

// record counts a use of m, and collapses some of the pages that are due. It reports whether most of m is known to
// be in huge pages.
func (c hugePageCandidates) record(m mem.Memory) (isHuge bool) {
	if m.Len() < minCandidate || m.Kind() != mem.Host {
		return false
	}
	if len(c) >= maxCandidates {
		clear(c)
	}

	allowed := 1 + m.Len()/bytesPerCollapse
	hugeBytes := 0
	for off := 0; off < m.Len(); {
		address := m.Address() + uintptr(off)
		page := address / mem.HugePageSize
		restOfPage := mem.HugePageSize - int(address%mem.HugePageSize)
		used := min(m.Len()-off, restOfPage)

		switch count := c[page]; {
		case count == collapsed:
			hugeBytes += used
		case count == refused:
		case count < collapseAfter:
			c[page] += used
		case allowed > 0:
			allowed--
			c[page] = refused
			if m.Collapse(off) {
				c[page] = collapsed
			}
		}
		off += used
	}
	return hugeBytes > m.Len()/2
}
