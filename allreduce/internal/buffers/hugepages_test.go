package buffers

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/mem"
)

// Only frequently used memory is moved to huge pages, a few pages per call, and the number of tracked
// pages is bounded.
func TestHugePageCandidates(t *testing.T) {
	const (
		page = mem.HugePageSize
		uses = collapseAfter / page // of a whole page, until it is due
	)
	unaligned := mem.Bytes(make([]byte, 4*page))
	toBoundary := -int(unaligned.Address()) & (page - 1)
	m := unaligned.Slice(toBoundary, 3*page)
	first := m.Address() / page

	// Together, the first two slices cover two and a half pages. The third is too small to count.
	candidates := hugePageCandidates{}
	for range uses {
		candidates.record(m.Slice(0, page/2))
		candidates.record(m.Slice(page/2, 2*page))
		candidates.record(m.Slice(0, minCandidate-1))
	}
	assert.Equal(t, hugePageCandidates{first: collapseAfter, first + 1: collapseAfter, first + 2: collapseAfter / 2}, candidates)

	// Two pages are due, but one call collapses only the first.
	assert.False(t, candidates.record(m))
	done := candidates[first]
	assert.Contains(t, []int{collapsed, refused}, done, "depending on the kernel")
	assert.Equal(t, hugePageCandidates{first: done, first + 1: collapseAfter, first + 2: collapseAfter/2 + page}, candidates)

	// A buffer counts as huge once most of it is.
	for _, states := range [][2]int{{collapsed, refused}, {refused, refused}, {collapsed, collapsed}} {
		known := hugePageCandidates{first: states[0], first + 1: states[1]}
		assert.Equal(t, states[1] == collapsed, known.record(m), "%v", states)
	}

	// A longer buffer collapses more pages at once.
	long := mem.Bytes(make([]byte, 2*bytesPerCollapse))
	due := hugePageCandidates{}
	for i := range uintptr(long.Len() / page) {
		due[long.Address()/page+i] = collapseAfter
	}
	due.record(long)
	assert.Negative(t, due[long.Address()/page+2])
	assert.Equal(t, collapseAfter, due[long.Address()/page+3])

	// A full map starts over.
	for i := range uintptr(maxCandidates) {
		candidates[i] = 1
	}
	candidates.record(m)
	assert.Len(t, candidates, 3)
}
