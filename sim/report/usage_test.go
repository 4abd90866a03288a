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
	one := &sim.JobState{Job: &sim.Job{ID: 1, GPUs: 4}}
	two := &sim.JobState{Job: &sim.Job{ID: 2, GPUs: 2}}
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

	// The run takes 500 hours, so each bucket is one hour.
	used, requested := u.mean()
	require.Len(t, used, maxBuckets)
	for _, want := range []struct {
		hour            int
		used, requested float64
	}{
		{hour: 50, used: 4, requested: 4},
		{hour: 150, used: 4, requested: 6}, // job 2 is queued
		{hour: 250, used: 2, requested: 6}, // job 2 has replaced job 1
		{hour: 350, used: 1, requested: 6}, // job 2 has shrunk
		{hour: 450, used: 0, requested: 4}, // job 2 has ended
	} {
		assert.Equal(t, want.used, used[want.hour].Y, "hour %d", want.hour)
		assert.Equal(t, want.requested, requested[want.hour].Y, "hour %d", want.hour)
	}

	var image bytes.Buffer
	require.NoError(t, u.Plot(&image, "svg"))
	assert.Contains(t, image.String(), "</svg>")
	require.NoError(t, new(Usage).Plot(&image, "png"), "no jobs")
}
