package buffers

import "github.com/ringo-ccl/ringo/mem"

// hugePageCandidates moves frequently used non-shared memory to huge pages. Cross-memory attach pins
// page by page, so huge pages make it about a third faster. For each huge page's range of addresses,
// the map counts the bytes that operations have used. Buffers of varying length and slices of one
// array therefore count together.
type hugePageCandidates map[uintptr]int

const (
	// Only buffers with a length in this range, in bytes, are counted.
	minCandidate = 256 << 10
	maxCandidate = 32 << 20
	// collapseAfter is the count at which a huge page would have saved as much time as creating it takes.
	collapseAfter = 32 * mem.HugePageSize
	// maxCandidates limits the number of tracked pages.
	maxCandidates = 4096
	// collapsed is the count of a page that needs no more work.
	collapsed = -1
)

// record counts a use of m. To limit the delay, it collapses at most one page.
func (c hugePageCandidates) record(m mem.Memory) {
	if m.Len() < minCandidate || m.Len() > maxCandidate || m.Kind() != mem.Host {
		return
	}
	if len(c) >= maxCandidates {
		clear(c)
	}

	for off := 0; off < m.Len(); {
		address := m.Address() + uintptr(off)
		page := address / mem.HugePageSize
		restOfPage := mem.HugePageSize - int(address%mem.HugePageSize)
		used := min(m.Len()-off, restOfPage)

		switch {
		case c[page] >= collapseAfter:
			m.Collapse(off)
			c[page] = collapsed
			return
		case c[page] != collapsed:
			c[page] += used
		}
		off += used
	}
}
