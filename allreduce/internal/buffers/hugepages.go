package buffers

import "github.com/ringo-ccl/ringo/mem"

// hugePageCandidates counts how often each non-shared buffer is used, and moves frequently used ones
// to huge pages. Cross-memory attach copies page by page, so huge pages make a collective about a
// third faster. Moving a buffer costs as much as 30 collectives save, so it is spread over many
// calls, one page each.
type hugePageCandidates map[addressRange]int

type addressRange struct {
	address uintptr
	length  int
}

const (
	// Only buffers with a length in this range, in bytes, are counted.
	minCandidate, maxCandidate = 2 << 20, 32 << 20
	// collapseAfter is the number of uses before the first page is moved.
	collapseAfter = 32
	// maxCandidates limits the number of tracked buffers.
	maxCandidates = 1024
	// collapsed is the count of a buffer that needs no more work.
	collapsed = -1
)

// record counts a use of m.
func (c hugePageCandidates) record(m mem.Memory) {
	if m.Len() < minCandidate || m.Len() > maxCandidate {
		return
	}
	key := addressRange{m.Address(), m.Len()}
	uses := c[key]
	if uses == collapsed {
		return
	}
	if uses == 0 && len(c) >= maxCandidates {
		clear(c)
	}
	if c[key]++; uses >= collapseAfter && !m.Collapse(uses-collapseAfter) {
		c[key] = collapsed
	}
}
