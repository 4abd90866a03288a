package intranode

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/engine/job"
)

// TestStrategySelection checks that the selector converges on the fastest strategy, adapts when
// that changes, and runs fewer trials over time.
func TestStrategySelection(t *testing.T) {
	took := [numStrategies]time.Duration{LargeBlocks: 30, SmallBlocks: 20, CMA: 40}
	sel := selectors{}.get(job.SizeClass{Log2Size: 20})
	calls := func(n int) (taken [numStrategies]int) {
		for range n {
			sel.current = sel.next
			taken[sel.current]++
			sel.record(sel.current, CMA, took[sel.current]*time.Duration(10000-sel.calls)) // simulate warm-up
		}
		return taken
	}
	assert.GreaterOrEqual(t, calls(8)[LargeBlocks], 4, "half of the first calls")
	calls(100)
	assert.Equal(t, SmallBlocks, sel.best)
	took[CMA] = 5 // as if the buffers had moved to huge pages
	calls(300)
	assert.Equal(t, CMA, sel.best)
	calls(700)
	assert.GreaterOrEqual(t, calls(1000)[CMA], 995)
}
