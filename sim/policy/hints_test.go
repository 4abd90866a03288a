package policy_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
)

// onRacks runs jobs on two racks of three nodes, each with 4 GPUs and 100 GB. The jobs are submitted
// one second apart, and compute for one second per step. An AllReduce of 1 GB takes 0.01 s between two
// GPUs of a node, 0.5 s between two nodes of a rack, and 1 s between racks.
func onRacks(t *testing.T, spec string, overrides policy.Overrides, jobs ...sim.Job) []sim.JobResult {
	t.Helper()
	levels := []placement.Level{{Name: "node", GBPerS: 100}, {Name: "rack", GBPerS: 2}, {Name: "cluster", GBPerS: 1}}
	var nodes []sim.Node
	for i := range 6 {
		nodes = append(nodes, sim.Node{Name: fmt.Sprint(i), Location: fmt.Sprint(i / 3), GPUs: 4, MemoryGB: 100})
	}
	c, err := sim.New(levels, nodes)
	require.NoError(t, err)

	var submitted []*sim.Job
	for i, j := range jobs {
		j.ID = i
		j.Submit = sim.Time(i) * time.Second
		j.Step = time.Second
		submitted = append(submitted, &j)
	}

	costs := sim.NewRing(c)
	scheduler, err := policy.New(spec, &policy.Setup{Cluster: c, Costs: costs, Customize: overrides.Apply})
	require.NoError(t, err)
	result, err := sim.Run(t.Context(), sim.Config{
		Cluster:    c,
		Scheduler:  scheduler,
		Costs:      costs,
		Submitters: submit(submitted...),
	})
	require.NoError(t, err)
	return result.Jobs
}

// fragmentingJobs returns six jobs that leave one GPU free on each node of onRacks.
func fragmentingJobs(duration time.Duration) []sim.Job {
	return slices.Repeat([]sim.Job{{GPUs: 3, Duration: duration}}, 6)
}

var (
	withHints    = policy.Overrides{Hints: "wait"}
	consolidated = policy.Overrides{Placement: "consolidate"}
)

// TestWaitingOnFragmentedCluster checks how long a job with two GPUs waits for a single node.
func TestWaitingOnFragmentedCluster(t *testing.T) {
	const long = 100 * time.Hour
	startOf := func(overrides policy.Overrides, j sim.Job) sim.Time {
		j.GPUs = 2
		follower := sim.Job{GPUs: 1, Duration: 1}
		jobs := append(fragmentingJobs(long), j, follower)

		results := onRacks(t, "fifo", overrides, jobs...)
		start, followerStart := results[6].Start, results[7].Start // the six fragmenting jobs come first
		assert.GreaterOrEqual(t, followerStart, start, "no job overtakes under FIFO")
		return start.Truncate(time.Minute)
	}

	// A job that hardly communicates has nothing to wait for.
	light := sim.Job{Bytes: 1e6, Duration: time.Minute}
	assert.Equal(t, long, startOf(consolidated, light))
	assert.Zero(t, startOf(withHints, light))

	// The terms of placement.Job.MaxWait.
	const (
		forecastHours  = 4            // no job has completed yet
		waste          = 1.5/1.01 - 1 // step time on two nodes against that on one
		toleratedWaste = 0.05
	)
	heavy := sim.Job{Bytes: 1e9, Duration: time.Minute}
	patience := startOf(withHints, heavy)
	assert.InDelta(t, forecastHours*(waste-toleratedWaste), patience.Hours(), 0.1, "the queue is strict")

	heavyAndLong := sim.Job{Bytes: 1e9, Duration: long}
	assert.Equal(t, patience, startOf(withHints, heavyAndLong), "the scheduler must not know the duration")

	// A time limit caps the forecast.
	limitedToOneHour := sim.Job{Bytes: 1e9, Duration: time.Minute, Limit: time.Hour}
	assert.InDelta(t, patience.Hours()/forecastHours, startOf(withHints, limitedToOneHour).Hours(), 0.1)
}

// TestNoWaitForImpossiblePlacement runs a job whose GPUs would fit on one node, but whose memory
// needs two.
func TestNoWaitForImpossiblePlacement(t *testing.T) {
	job := sim.Job{GPUs: 4, MemoryGB: 50, Bytes: 1e9, Duration: time.Hour}
	for _, overrides := range []policy.Overrides{withHints, consolidated} {
		results := onRacks(t, "fifo", overrides, job)
		assert.Zero(t, results[0].Start)
	}
}

// TestRackAwareness runs two jobs of two nodes each. Unless the placement knows the racks, the second
// job gets the last node of one rack and the first node of the other.
func TestRackAwareness(t *testing.T) {
	secondSlowdown := func(overrides policy.Overrides) float64 {
		job := sim.Job{GPUs: 8, Bytes: 1e9, Duration: time.Hour}
		return onRacks(t, "fifo", overrides, job, job)[1].Slowdown
	}
	assert.InDelta(t, 2/1.5, secondSlowdown(consolidated), 0.01)
	assert.Equal(t, 1.0, secondSlowdown(policy.Overrides{Placement: "consolidate-racks"}))
	assert.Equal(t, 1.0, secondSlowdown(withHints))
}

// TestWaitCountsOtherJobs places a small job next to a large one, whose memory needs spread it over all
// nodes. The small job would lose little itself, but waits if it would slow down the large one.
func TestWaitCountsOtherJobs(t *testing.T) {
	smallStart := func(largeBytes float64) sim.Time {
		large := sim.Job{GPUs: 18, MemoryGB: 30, Bytes: largeBytes, Duration: time.Hour}
		small := sim.Job{GPUs: 4, Bytes: 2e8, Overlap: 1, Duration: time.Hour}
		return onRacks(t, "fifo", withHints, large, small)[1].Start
	}
	assert.Equal(t, time.Second, smallStart(0))
	assert.GreaterOrEqual(t, smallStart(1e9), time.Hour)
}

// TestBackfillKeepsLastGPUs offers six scattered GPUs to a job that wastes nothing on them. The job
// may take two, but not four, which would leave less than a tenth of the 24 GPUs free.
func TestBackfillKeepsLastGPUs(t *testing.T) {
	for gpus, wantWait := range map[int]bool{2: false, 4: true} {
		jobs := append(fragmentingJobs(time.Hour), sim.Job{GPUs: gpus, Bytes: 1, Duration: 1})
		results := onRacks(t, "fifo-backfill", withHints, jobs...)
		waited := results[6].Start >= time.Hour
		assert.Equal(t, wantWait, waited)
	}
}

// oneNodeFreePerRack returns two jobs that leave one node free in each rack of onRacks.
func oneNodeFreePerRack(duration time.Duration) []sim.Job {
	return slices.Repeat([]sim.Job{{GPUs: 8, Duration: duration, Limit: duration}}, 2)
}

// TestSmallJobsKeepRacksFree gives a job of one node the choice between an empty rack and a used one.
func TestSmallJobsKeepRacksFree(t *testing.T) {
	first := sim.Job{GPUs: 12, Bytes: 1, Duration: 1500 * time.Millisecond} // makes the next job take the second rack
	small := sim.Job{GPUs: 4, Bytes: 1e9, Duration: time.Hour}
	wholeRack := sim.Job{GPUs: 12, Bytes: 1e9, Duration: time.Hour}

	last := onRacks(t, "fifo", withHints, first, small, small, wholeRack)[3]
	assert.Equal(t, 3*time.Second, last.Start)
	assert.Equal(t, 1.0, last.Slowdown)
}

func TestFewestRacks(t *testing.T) {
	for name, wantWait := range map[string]bool{"consolidate-racks": false, "fewest-racks": true} {
		jobs := []sim.Job{{GPUs: 8, Duration: time.Hour}, {GPUs: 8, Duration: time.Hour}, {GPUs: 8, Duration: time.Hour}}
		last := onRacks(t, "fifo", policy.Overrides{Placement: name}, jobs...)[2]
		assert.Equal(t, wantWait, last.Start >= time.Hour, name)
	}
}

// TestPriorityBuysBetterPlacement checks that under a preemptive policy, a job that declines the free GPUs
// gets those of jobs with lower priority, which move.
func TestPriorityBuysBetterPlacement(t *testing.T) {
	for _, overrides := range []policy.Overrides{withHints, consolidated} {
		jobs := append(fragmentingJobs(time.Hour), sim.Job{GPUs: 4, Bytes: 1e9, Duration: time.Minute})
		short := onRacks(t, "srtf", overrides, jobs...)[6]
		assert.Equal(t, 6*time.Second, short.Start)
		assert.Equal(t, 1.0, short.Slowdown)
	}
}
