package buffers

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/sys/hostmem"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
)

// Only frequently used memory is moved to huge pages, a few pages per call, and the number of tracked
// pages is bounded.
func TestHugePageCandidates(t *testing.T) {
	const (
		page = hostmem.HugePageSize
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
		candidates.record(m.Slice(0, lane.MinCMA-1))
	}
	isDue := pageState{used: collapseAfter}
	assert.Equal(t, hugePageCandidates{first: isDue, first + 1: isDue, first + 2: {used: collapseAfter / 2}}, candidates)

	// Two pages are due, but one call collapses only the first. Whether that succeeds depends on the kernel.
	assert.False(t, candidates.record(m))
	done := pageState{tried: true, wasHuge: candidates[first].wasHuge}
	assert.Equal(t, hugePageCandidates{first: done, first + 1: isDue, first + 2: {used: collapseAfter/2 + page}}, candidates)

	// The page is collapsed again much later.
	for range retryAfter / page {
		candidates.record(m.Slice(0, page))
	}
	assert.Equal(t, retryAfter, candidates[first].used)
	candidates.record(m.Slice(0, page))
	assert.Zero(t, candidates[first].used)

	// A buffer counts as huge once most of it is.
	for _, huge := range [][2]bool{{true, false}, {false, false}, {true, true}} {
		known := hugePageCandidates{first: {tried: true, wasHuge: huge[0]}, first + 1: {tried: true, wasHuge: huge[1]}}
		assert.Equal(t, huge[1], known.record(m), "%v", huge)
	}

	// A longer buffer collapses more pages at once.
	long := mem.Bytes(make([]byte, 2*bytesPerCollapse))
	due := hugePageCandidates{}
	for i := range uintptr(long.Len() / page) {
		due[long.Address()/page+i] = isDue
	}
	due.record(long)
	assert.True(t, due[long.Address()/page+2].tried)
	assert.Equal(t, isDue, due[long.Address()/page+3])

	// A full map starts over.
	for i := range uintptr(maxCandidates) {
		candidates[i] = isDue
	}
	candidates.record(m)
	assert.Len(t, candidates, 3)
}
