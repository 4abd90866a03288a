package report

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim"
)

// TestUsage: the means over time are those of the jobs' GPUs, also when jobs are stopped and moved.
func TestUsage(t *testing.T) {
	one, two := &sim.Active{Job: &sim.Job{ID: 1, GPUs: 4}}, &sim.Active{Job: &sim.Job{ID: 2, GPUs: 2}}
	var u Usage
	for _, e := range []sim.Event{
		{What: "submit", Job: one}, {What: "start", Job: one, On: make([]sim.GPU, 4)},
		{At: 100 * time.Hour, What: "submit", Job: two}, {At: 200 * time.Hour, What: "stop", Job: one}, {At: 200 * time.Hour, What: "start", Job: two, On: make([]sim.GPU, 2)},
		{At: 250 * time.Hour, What: "down", Node: "a"},
		{At: 300 * time.Hour, What: "start", Job: two, On: make([]sim.GPU, 1)}, {At: 400 * time.Hour, What: "end", Job: two},
		{At: 500 * time.Hour, What: "end", Job: one},
	} {
		u.Observe(e)
	}
	used, wanted := u.mean()
	require.Len(t, used, steps)
	for _, at := range []struct{ hour, used, wanted int }{{50, 4, 4}, {150, 4, 6}, {250, 2, 6}, {350, 1, 6}, {450, 0, 4}} {
		assert.Equal(t, []float64{float64(at.used), float64(at.wanted)}, []float64{used[at.hour].Y, wanted[at.hour].Y}, "hour %d", at.hour)
	}
	var picture bytes.Buffer
	require.NoError(t, u.Plot(&picture, "svg"))
	assert.Contains(t, picture.String(), "</svg>")
	require.NoError(t, new(Usage).Plot(&picture, "png"), "no jobs")
}
