package planner

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/observe"
)

// TestDescribe checks that the log learns what the compiled call knows, among many other cached calls.
func TestDescribe(t *testing.T) {
	for _, s := range []shape{{1, 4}, {4, 1}, {3, 2}} {
		p := New(cluster(s.hosts, s.localSize))
		var calls []*CompiledCall
		for _, c := range schedule.Collectives() {
			for _, count := range []int{0, 1, 1000, 5000, 1 << 20} {
				calls = append(calls, mustCompile(t, p, newCall(c, f32, s.ranks(), count)))
			}
		}

		for _, c := range calls {
			assert.Equal(t, max(c.Job.SourceLen, c.Job.ResultLen), c.Entry.Bytes, "%v, %+v", s, c.Call)
			assert.Equal(t, c.Choice.Algorithm, c.Entry.Template.Algorithm, "%v, %+v", s, c.Call)
		}
	}
}

func TestPosition(t *testing.T) {
	cfg, _ := twoRacks(shape{hosts: 4, localSize: 2}, true)
	cfg.Rank = 3 // on the first host of the second rack
	assert.Equal(t, observe.Position{Host: 2, Ring: 5, Shared: true, Site: "1"}, New(cfg).Position())
}
