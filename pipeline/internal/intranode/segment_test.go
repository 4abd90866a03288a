package intranode

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/plan/program"
)

// The reference of the collectives states this limit, as a part of the bound on a rank's memory.
func TestSegmentStaysWithinItsLimit(t *testing.T) {
	for ranks := 2; ranks <= program.MaxLocalRanks; ranks++ {
		assert.LessOrEqual(t, float64(SegmentSize(ranks))/(1<<20), 5.4, "MiB for %d ranks", ranks)
	}
}
