package policy_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/sim"
)

// TestThemisLease checks that a lease survives scheduling passes triggered by arrivals, and that
// the worst-off job runs when it expires.
func TestThemisLease(t *testing.T) {
	unusable, other := singleGPUJob(1, 1.0/6), singleGPUJob(2, 2)
	unusable.Submit, other.Submit = time.Minute, 11*time.Minute
	at := endTimes(t, "themis", []sim.Node{{Name: "n", GPUs: 1}}, singleGPUJob(0, 1), unusable, other)
	assert.Equal(t, map[int]time.Duration{0: 90 * time.Minute, 1: 30 * time.Minute, 2: 190 * time.Minute}, at)
}

// TestThemisFairness runs four jobs on two GPUs. By default only the worst-off job preempts
// another; with fairness=0, both queued jobs do.
func TestThemisFairness(t *testing.T) {
	jobs := func() []*sim.Job {
		return []*sim.Job{singleGPUJob(0, 10), singleGPUJob(1, 9), singleGPUJob(2, 1), singleGPUJob(3, 2)}
	}
	nodes := []sim.Node{{Name: "n", GPUs: 2}}
	_, byJob, stops := simulate(t, "themis", 1, 2, 21*time.Minute, jobs()...)
	assert.Equal(t, map[int]int{0: 1, 1: 0, 2: 1}, byJob)
	assert.Equal(t, 1, stops)
	_, byJob, stops = simulate(t, "themis,fairness=0", 1, 2, 21*time.Minute, jobs()...)
	assert.Equal(t, map[int]int{0: 0, 1: 0, 2: 1, 3: 1}, byJob)
	assert.Equal(t, 2, stops)
	assert.Len(t, endTimes(t, "themis", nodes, jobs()...), 4)
}
