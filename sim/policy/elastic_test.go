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

// elastic returns single-GPU jobs with the given durations that can scale to eight GPUs.
func elastic(hours ...int) (jobs []*sim.Job) {
	for i, h := range hours {
		jobs = append(jobs, &sim.Job{ID: i, GPUs: 1, Max: 8, Duration: time.Duration(h) * time.Hour})
	}
	return jobs
}

// TestOptimus checks allocation by marginal gain. Each job gets one of the eight GPUs. Additional
// GPUs save the long job 5, 1.7, 0.8, 0.5 and 0.3 hours, and the short job 0.5 hours at first.
func TestOptimus(t *testing.T) {
	_, gpus, _ := simulate(t, "optimus", 2, 4, 10*time.Minute, elastic(10, 1)...)
	assert.Equal(t, map[int]int{0: 6, 1: 2}, gpus)
	_, gpus, _ = simulate(t, "optimus", 1, 2, 10*time.Minute, elastic(1, 10, 10)...)
	assert.Equal(t, map[int]int{0: 1, 1: 1}, gpus, "earlier jobs should win when GPUs are scarce")
}

// TestPollux checks that allocations do not depend on job duration and respect maximum job sizes.
func TestPollux(t *testing.T) {
	_, gpus, _ := simulate(t, "pollux", 2, 4, 10*time.Minute, elastic(10, 1)...)
	assert.Equal(t, map[int]int{0: 4, 1: 4}, gpus)
	_, gpus, _ = simulate(t, "pollux", 2, 4, 10*time.Minute,
		append(elastic(10), &sim.Job{ID: 1, GPUs: 1, Duration: time.Hour})...)
	assert.Equal(t, map[int]int{0: 7, 1: 1}, gpus)
}

// TestPolluxAvoidsInterference checks that a multi-node job shares a node with a single-node job
// rather than with another multi-node job.
func TestPolluxAvoidsInterference(t *testing.T) {
	c, err := sim.Uniform(4, 4, sim.FlatNetwork(10))
	require.NoError(t, err)
	scheduler, err := policy.New("pollux", &policy.Setup{Cluster: c, Costs: &sim.Constant{Cluster: c}})
	require.NoError(t, err)
	nodes := map[int][]int{}
	_, err = sim.Run(t.Context(), sim.Config{Cluster: c, Scheduler: scheduler, Submitters: []sim.Submitter{submit(
		&sim.Job{ID: 5, GPUs: 5, Duration: time.Hour}, &sim.Job{ID: 2, GPUs: 2, Duration: time.Hour},
		&sim.Job{ID: 6, GPUs: 6, Duration: time.Hour, Submit: time.Minute},
	)}, Observe: func(e sim.Event) {
		for _, g := range e.GPUs {
			if n := c.NodeOf(g); e.Type == "start" && !slices.Contains(nodes[e.Job.ID], n) {
				nodes[e.Job.ID] = append(nodes[e.Job.ID], n)
			}
		}
	}})
	require.NoError(t, err)
	assert.Equal(t, map[int][]int{5: {0, 1}, 2: {2}, 6: {3, 2}}, nodes)
}

// TestTiresiasAsPollux checks that an earlier job preempts a running job in the same queue only
// when emulating the Pollux simulator.
func TestTiresiasAsPollux(t *testing.T) {
	for emulate, stops := range map[string]int{"": 0, "pollux": 1} {
		c, err := sim.Uniform(1, 4, sim.FlatNetwork(10))
		require.NoError(t, err)
		scheduler, err := policy.New("tiresias", &policy.Setup{Cluster: c, Costs: &sim.Constant{Cluster: c}, Emulate: emulate})
		require.NoError(t, err)
		r, err := sim.Run(t.Context(), sim.Config{Cluster: c, Scheduler: scheduler, Submitters: []sim.Submitter{submit(
			&sim.Job{ID: 0, GPUs: 2, Duration: 10 * time.Minute}, &sim.Job{ID: 1, GPUs: 4, Duration: 10 * time.Minute},
			&sim.Job{ID: 2, GPUs: 2, Duration: 15 * time.Minute},
		)}})
		require.NoError(t, err)
		assert.Equal(t, stops, r.Preemptions, emulate)
	}
}
