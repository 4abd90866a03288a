package workload

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestBlox compares sample jobs with the published Blox trace for 8 jobs per hour.
func TestBlox(t *testing.T) {
	trace, err := Generate(Spec{Mix: "blox", Load: 8, Jobs: 20000}, 128)
	require.NoError(t, err)

	// All times are in seconds.
	for _, want := range []struct{ job, visible, submit, duration int }{
		// The first burst has the submission time of job 32, the first long job.
		{job: 0, visible: 0, submit: 65, duration: 1082},
		{job: 1, visible: 0, submit: 65, duration: 2629},
		{job: 2, visible: 0, submit: 65, duration: 2441},
		{job: 32, visible: 300, submit: 65, duration: 52716},
		{job: 33, visible: 900, submit: 648, duration: 50528},
		{job: 14998, visible: 3340800, submit: 3340832, duration: 2926},
	} {
		got := trace.Jobs[want.job]
		assert.Equal(t, want.visible, int(got.At/time.Second), "job %d", want.job)
		assert.Equal(t, want.submit, int(got.Submit/time.Second), "job %d", want.job)
		assert.Equal(t, want.duration, int(got.Duration/time.Second), "job %d", want.job)
	}
}

// TestLoad checks that every arrival process produces the requested offered load.
func TestLoad(t *testing.T) {
	const (
		load = 0.7
		gpus = 100
	)
	for name := range arrivals {
		trace, err := Generate(Spec{Arrivals: name, Load: load, Jobs: 20000, Seed: 3}, gpus)
		require.NoError(t, err)

		requested := 0.0 // GPU seconds
		for _, job := range trace.Jobs {
			requested += job.Duration.Seconds() * float64(job.GPUs)
		}
		lastArrival := trace.Jobs[len(trace.Jobs)-1].At
		capacity := lastArrival.Seconds() * gpus
		assert.InEpsilon(t, load, requested/capacity, 0.05, name)
	}
}
