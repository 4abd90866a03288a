package buffers

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/sys/hostmem"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
)

// Only frequently used memory is moved to huge pages, after the call that finds it due, and the number of tracked
// pages is bounded.
func TestHugePageCandidates(t *testing.T) {
	const (
		page = hostmem.HugePageSize
		uses = collapseAfter / page // of a whole page, until it is due
	)
	type pages = map[uintptr]pageState
	unaligned := mem.Bytes(make([]byte, 4*page))
	toBoundary := -int(unaligned.Address()) & (page - 1)
	m := unaligned.Slice(toBoundary, 3*page)
	first := m.Address() / page

	// Together, the first two slices cover two and a half pages. The third is too small to count.
	var candidates hugePageCandidates
	defer candidates.close()
	for range uses {
		candidates.record(m.Slice(0, page/2))
		candidates.record(m.Slice(page/2, 2*page))
		candidates.record(m.Slice(0, lane.MinCMA-1))
	}
	isDue := pageState{used: collapseAfter}
	assert.Equal(t, pages{first: isDue, first + 1: isDue, first + 2: {used: collapseAfter / 2}}, candidates.pages)

	// Two pages are due. A later call learns whether collapsing them has succeeded, which depends on the kernel.
	assert.False(t, candidates.record(m))
	assert.Equal(t, isDue, candidates.pages[first])
	candidates.worker.Wait()
	candidates.record(m.Slice(2*page, page))
	for _, p := range []uintptr{first, first + 1} {
		assert.Equal(t, pageState{tried: true, wasHuge: candidates.pages[p].wasHuge}, candidates.pages[p])
	}

	// The page is collapsed again much later.
	for range retryAfter / page {
		candidates.record(m.Slice(0, page))
	}
	assert.Equal(t, retryAfter, candidates.pages[first].used)
	assert.Empty(t, candidates.batch)
	candidates.record(m.Slice(0, page))
	candidates.worker.Wait()
	candidates.record(m.Slice(0, page))
	assert.Equal(t, page, candidates.pages[first].used)

	// A buffer counts as huge once most of it is.
	for _, huge := range [][2]bool{{true, false}, {false, false}, {true, true}} {
		known := hugePageCandidates{pages: pages{first: {tried: true, wasHuge: huge[0]}, first + 1: {tried: true, wasHuge: huge[1]}}}
		assert.Equal(t, huge[1], known.record(m), "%v", huge)
	}

	// A full map starts over.
	for i := range uintptr(maxCandidates) {
		candidates.pages[i] = isDue
	}
	candidates.record(m)
	assert.Len(t, candidates.pages, 3)
}
