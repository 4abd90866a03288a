package policy_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
)

// elasticJobs returns single-GPU jobs with the given durations that can scale to eight GPUs.
func elasticJobs(hours ...int) []*sim.Job {
	var jobs []*sim.Job
	for i, h := range hours {
		jobs = append(jobs, &sim.Job{ID: i, GPUs: 1, Max: 8, Duration: time.Duration(h) * time.Hour})
	}
	return jobs
}

// TestOptimus checks allocation by marginal gain. Each job gets one of the eight GPUs. Additional
// GPUs save the long job 5, 1.7, 0.8, 0.5 and 0.3 hours, and the short job 0.5 hours at first.
func TestOptimus(t *testing.T) {
	got := snapshotAt(t, 10*time.Minute, "optimus", uniformCluster(t, 2, 4), elasticJobs(10, 1)...)
	assert.Equal(t, map[int]int{0: 6, 1: 2}, got.gpusByJob)

	got = snapshotAt(t, 10*time.Minute, "optimus", uniformCluster(t, 1, 2), elasticJobs(1, 10, 10)...)
	assert.Equal(t, map[int]int{0: 1, 1: 1}, got.gpusByJob, "earlier jobs should win when GPUs are scarce")
}

// TestPollux checks that allocations do not depend on job duration and respect maximum job sizes.
func TestPollux(t *testing.T) {
	got := snapshotAt(t, 10*time.Minute, "pollux", uniformCluster(t, 2, 4), elasticJobs(10, 1)...)
	assert.Equal(t, map[int]int{0: 4, 1: 4}, got.gpusByJob)

	elasticAndFixed := append(elasticJobs(10), singleGPUJob(1, 1))
	got = snapshotAt(t, 10*time.Minute, "pollux", uniformCluster(t, 2, 4), elasticAndFixed...)
	assert.Equal(t, map[int]int{0: 7, 1: 1}, got.gpusByJob)
}

// TestPolluxAvoidsInterference checks that a multi-node job shares a node with a single-node job
// rather than with another multi-node job.
func TestPolluxAvoidsInterference(t *testing.T) {
	c := uniformCluster(t, 4, 4)
	nodesByJob := map[int][]int{}
	recordNodes := func(e sim.Event) {
		if e.Type != "start" {
			return
		}
		for _, nc := range c.CountByNode(e.GPUs) {
			if !slices.Contains(nodesByJob[e.Job.ID], nc.Node) {
				nodesByJob[e.Job.ID] = append(nodesByJob[e.Job.ID], nc.Node)
			}
		}
	}

	// Each job's ID is its size. The last job finds 0, 3, 2 and 4 GPUs free on the nodes, so the
	// pack placement would choose nodes 3 and 1.
	_, err := sim.Run(t.Context(), sim.Config{
		Cluster:   c,
		Scheduler: newScheduler(t, "pollux", c),
		Submitters: submit(
			&sim.Job{ID: 5, GPUs: 5, Duration: time.Hour},
			&sim.Job{ID: 2, GPUs: 2, Duration: time.Hour},
			&sim.Job{ID: 6, GPUs: 6, Duration: time.Hour, Submit: time.Minute},
		),
		Observe: recordNodes,
	})
	require.NoError(t, err)
	assert.Equal(t, map[int][]int{5: {0, 1}, 2: {2}, 6: {3, 2}}, nodesByJob)
}

// TestTiresiasAsPollux checks that an earlier job preempts a running job in the same queue only
// when emulating the Pollux simulator.
func TestTiresiasAsPollux(t *testing.T) {
	for emulate, wantPreemptions := range map[string]int{"": 0, "pollux": 1} {
		c := uniformCluster(t, 1, 4)
		scheduler, err := policy.New("tiresias", &policy.Setup{Cluster: c, Costs: &sim.Constant{Cluster: c}, Emulate: emulate})
		require.NoError(t, err)

		// Job 2 overtakes job 1, and is still running when job 0 ends.
		result, err := sim.Run(t.Context(), sim.Config{
			Cluster:   c,
			Scheduler: scheduler,
			Submitters: submit(
				&sim.Job{ID: 0, GPUs: 2, Duration: 10 * time.Minute},
				&sim.Job{ID: 1, GPUs: 4, Duration: 10 * time.Minute},
				&sim.Job{ID: 2, GPUs: 2, Duration: 15 * time.Minute},
			),
		})
		require.NoError(t, err)
		assert.Equal(t, wantPreemptions, result.Preemptions, emulate)
	}
}
