package pipeline_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestSlotsReservedForStraggler checks that fast peers cannot take the slots that a slow peer
// needs.
func TestSlotsReservedForStraggler(t *testing.T) {
	for _, c := range []struct {
		plan         schedule.Plan
		depth, lanes int
	}{{planOf(schedule.AllReduce, "pairwise", 7), 2, 7}, {planOf(schedule.AllReduce, "halving-doubling", 16), 1, 1}} {
		t.Run(fmt.Sprintf("%s/P=%d/depth=%d/lanes=%d", c.plan.Name, c.plan.Ranks, c.depth, c.lanes), func(t *testing.T) {
			r := newTestGroup(t, c.plan, pipeline.Config{SubChunk: 64, Depth: c.depth}, c.lanes, nil)
			count := c.plan.Chunks * 16 * 40
			uneven := reduce.Func("sum", true, func(in, inout []float32) {
				if rand.IntN(500) == 0 {
					for start := time.Now(); time.Since(start) < 50*time.Microsecond; {
					}
				}
				for i := range inout {
					inout[i] += in[i]
				}
			})
			for range 8 {
				x := buffers(c.plan.Ranks, count)
				noErrors(t, r.run(c.plan, uneven, count, x, x, true))
			}
		})
	}
}
