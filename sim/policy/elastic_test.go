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

// elastic is jobs of so many hours on one GPU that can use eight.
func elastic(hours ...int) (jobs []*sim.Job) {
	for i, h := range hours {
		jobs = append(jobs, &sim.Job{ID: i, GPUs: 1, Max: 8, Duration: time.Duration(h) * time.Hour})
	}
	return jobs
}

// TestOptimus: of eight GPUs each job gets one, and the other six go where the next one saves most. The long job's save 5, 1.7, 0.8, 0.5 and 0.3
// hours, the short job's first one half an hour.
func TestOptimus(t *testing.T) {
	_, gpus, _ := simulate(t, "optimus", 2, 4, 10*time.Minute, elastic(10, 1)...)
	assert.Equal(t, map[int]int{0: 6, 1: 2}, gpus)
	_, gpus, _ = simulate(t, "optimus", 1, 2, 10*time.Minute, elastic(1, 10, 10)...)
	assert.Equal(t, map[int]int{0: 1, 1: 1}, gpus, "who came first")
}

// TestPollux: jobs gain alike, however long they are; one that can use no more than a GPU leaves the rest to the others.
func TestPollux(t *testing.T) {
	_, gpus, _ := simulate(t, "pollux", 2, 4, 10*time.Minute, elastic(10, 1)...)
	assert.Equal(t, map[int]int{0: 4, 1: 4}, gpus)
	_, gpus, _ = simulate(t, "pollux", 2, 4, 10*time.Minute, append(elastic(10), &sim.Job{ID: 1, GPUs: 1, Duration: time.Hour})...)
	assert.Equal(t, map[int]int{0: 7, 1: 1}, gpus)
}

// TestPolluxAvoidsInterference: a job of six GPUs does not share a node with one of five, and so has that of a small job.
func TestPolluxAvoidsInterference(t *testing.T) {
	c, err := sim.Uniform(4, 4, sim.FlatNetwork(10))
	require.NoError(t, err)
	p, err := policy.New("pollux", &policy.Setup{Cluster: c, Costs: &sim.Constant{Cluster: c}})
	require.NoError(t, err)
	nodes := map[int][]int{}
	_, err = sim.Run(t.Context(), sim.Config{Cluster: c, Scheduler: p, Submitters: []sim.Submitter{submit(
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

// TestTiresiasAsPollux: in the authors' program of Pollux a job that came first takes GPUs from one that runs, also if both are in the same queue.
func TestTiresiasAsPollux(t *testing.T) {
	for as, stops := range map[string]int{"": 0, "pollux": 1} {
		c, err := sim.Uniform(1, 4, sim.FlatNetwork(10))
		require.NoError(t, err)
		p, err := policy.New("tiresias", &policy.Setup{Cluster: c, Costs: &sim.Constant{Cluster: c}, Emulate: as})
		require.NoError(t, err)
		r, err := sim.Run(t.Context(), sim.Config{Cluster: c, Scheduler: p, Submitters: []sim.Submitter{submit(
			&sim.Job{ID: 0, GPUs: 2, Duration: 10 * time.Minute}, &sim.Job{ID: 1, GPUs: 4, Duration: 10 * time.Minute},
			&sim.Job{ID: 2, GPUs: 2, Duration: 15 * time.Minute},
		)}})
		require.NoError(t, err)
		assert.Equal(t, stops, r.Preemptions, as)
	}
}
