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
	first := singleGPUJob(0, 1)
	short := singleGPUJob(1, 1.0/6)
	short.Submit = time.Minute
	long := singleGPUJob(2, 2)
	long.Submit = 11 * time.Minute

	// The jobs need 60, 10 and 120 minutes, and leases expire every 20. The short job is the worst
	// off as soon as it waits, but gets the GPU only at the first expiry:
	//
	//	minute  0       20      30      40     60      90     190
	//	job     | first | short | first | long | first | long |
	ends := endTimes(t, "themis", []sim.Node{{Name: "n", GPUs: 1}}, first, short, long)
	assert.Equal(t, map[int]time.Duration{0: 90 * time.Minute, 1: 30 * time.Minute, 2: 190 * time.Minute}, ends)
}

// TestThemisFairness runs four jobs on two GPUs. By default only the worst-off job preempts
// another; with fairness=0, both queued jobs do.
func TestThemisFairness(t *testing.T) {
	jobs := func() []*sim.Job {
		return []*sim.Job{singleGPUJob(0, 10), singleGPUJob(1, 9), singleGPUJob(2, 1), singleGPUJob(3, 2)}
	}
	const afterFirstLease = 21 * time.Minute

	// Jobs 0 and 1 hold the first leases. The shorter a queued job, the worse off it is, so job 2
	// comes before job 3. A preempted job has 0 GPUs, and one that has never run has no entry.
	got := snapshotAt(t, afterFirstLease, "themis", uniformCluster(t, 1, 2), jobs()...)
	assert.Equal(t, map[int]int{0: 1, 1: 0, 2: 1}, got.gpusByJob)
	assert.Equal(t, 1, got.preemptions)

	got = snapshotAt(t, afterFirstLease, "themis,fairness=0", uniformCluster(t, 1, 2), jobs()...)
	assert.Equal(t, map[int]int{0: 0, 1: 0, 2: 1, 3: 1}, got.gpusByJob)
	assert.Equal(t, 2, got.preemptions)

	ends := endTimes(t, "themis", []sim.Node{{Name: "n", GPUs: 2}}, jobs()...)
	assert.Len(t, ends, 4)
}
