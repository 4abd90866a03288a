package report

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim"
)

// TestUsage checks the GPU counts across preemption and resizing.
func TestUsage(t *testing.T) {
	one, two := &sim.JobState{Job: &sim.Job{ID: 1, GPUs: 4}}, &sim.JobState{Job: &sim.Job{ID: 2, GPUs: 2}}
	var u Usage
	for _, e := range []sim.Event{
		{Type: "submit", Job: one},
		{Type: "start", Job: one, GPUs: make([]sim.GPU, 4)},
		{At: 100 * time.Hour, Type: "submit", Job: two},
		{At: 200 * time.Hour, Type: "stop", Job: one},
		{At: 200 * time.Hour, Type: "start", Job: two, GPUs: make([]sim.GPU, 2)},
		{At: 250 * time.Hour, Type: "down", Node: "a"},
		{At: 300 * time.Hour, Type: "start", Job: two, GPUs: make([]sim.GPU, 1)},
		{At: 400 * time.Hour, Type: "end", Job: two},
		{At: 500 * time.Hour, Type: "end", Job: one},
	} {
		u.Observe(e)
	}
	used, requested := u.mean()
	require.Len(t, used, maxBuckets)
	for _, at := range []struct{ hour, used, requested int }{{50, 4, 4}, {150, 4, 6}, {250, 2, 6}, {350, 1, 6}, {450, 0, 4}} {
		assert.Equal(t, []float64{float64(at.used), float64(at.requested)},
			[]float64{used[at.hour].Y, requested[at.hour].Y}, "hour %d", at.hour)
	}
	var image bytes.Buffer
	require.NoError(t, u.Plot(&image, "svg"))
	assert.Contains(t, image.String(), "</svg>")
	require.NoError(t, new(Usage).Plot(&image, "png"), "no jobs")
}
