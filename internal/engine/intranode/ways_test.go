package intranode

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/engine/job"
)

// TestWays: the fastest way becomes the usual one, also when it is another than before, and others are tried ever more rarely.
func TestWays(t *testing.T) {
	took := [wayCount]time.Duration{LongBlocks: 30, ShortBlocks: 20, Fetched: 40}
	c := ways{}.of(job.Kind{Size: 20})
	calls := func(n int) (taken [wayCount]int) {
		for range n {
			c.agreed = c.planned
			taken[c.agreed]++
			c.took(c.agreed, Fetched, took[c.agreed]*time.Duration(10000-c.calls)) // faster by and by
		}
		return taken
	}
	assert.GreaterOrEqual(t, calls(8)[LongBlocks], 4, "half of the first calls")
	calls(100)
	assert.Equal(t, ShortBlocks, c.usual)
	took[Fetched] = 5 // pages have become long
	calls(300)
	assert.Equal(t, Fetched, c.usual)
	calls(700)
	assert.GreaterOrEqual(t, calls(1000)[Fetched], 995)
}
