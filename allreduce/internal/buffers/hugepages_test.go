package buffers

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/mem"
)

// Only frequently used buffers are moved to huge pages, and the number of tracked buffers is
// bounded.
func TestHugePageCandidates(t *testing.T) {
	candidates := hugePageCandidates{}
	often, seldom := mem.Bytes(make([]byte, 3*minCandidate)), mem.Bytes(make([]byte, 4*minCandidate))
	uses := func(m mem.Memory) int { return candidates[addressRange{m.Address(), m.Len()}] }
	for range collapseAfter + 5 {
		candidates.record(often)
	}
	for range collapseAfter {
		candidates.record(seldom)
	}
	if uses(often) != collapsed || uses(seldom) != collapseAfter {
		t.Errorf("counts %d and %d, want %d and %d", uses(often), uses(seldom), collapsed, collapseAfter)
	}
	candidates.record(mem.Bytes(make([]byte, minCandidate-1)))
	assert.Len(t, candidates, 2)
	for i := range 2 * maxCandidates {
		candidates.record(seldom.Slice(i, minCandidate))
	}
	if len(candidates) > maxCandidates {
		t.Errorf("tracking %d buffers, want at most %d", len(candidates), maxCandidates)
	}
}
