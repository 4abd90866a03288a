package buffers

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/mem"
)

// Only frequently used buffers are moved to huge pages, and the number of tracked buffers is
// bounded.
func TestHugePageCandidates(t *testing.T) {
	rs := hugePageCandidates{}
	often, seldom := mem.Bytes(make([]byte, 3*minCandidate)), mem.Bytes(make([]byte, 4*minCandidate))
	of := func(m mem.Memory) int { return rs[addressRange{m.Address(), m.Len()}] }
	for range collapseAfter + 5 {
		rs.record(often)
	}
	for range collapseAfter {
		rs.record(seldom)
	}
	if of(often) != collapsed || of(seldom) != collapseAfter {
		t.Errorf("counts %d and %d, want %d and %d", of(often), of(seldom), collapsed, collapseAfter)
	}
	rs.record(mem.Bytes(make([]byte, minCandidate-1)))
	assert.Len(t, rs, 2)
	for i := range 2 * maxCandidates {
		rs.record(seldom.Slice(i, minCandidate))
	}
	if len(rs) > maxCandidates {
		t.Errorf("tracking %d buffers, want at most %d", len(rs), maxCandidates)
	}
}
