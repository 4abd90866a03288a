package policy_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/workload"
)

func submit(jobs ...*sim.Job) sim.Submitter { return workload.FromJobs(jobs...).Submitter() }

// simulate runs jobs on a uniform cluster until the given time. It returns the final GPU counts by
// user and by job ID, and the number of preemptions.
func simulate(
	t *testing.T,
	spec string,
	nodes, gpus int,
	until sim.Time,
	jobs ...*sim.Job,
) (users map[string]int, byJob map[int]int, stops int) {
	t.Helper()
	c, err := sim.Uniform(nodes, gpus, sim.FlatNetwork(10))
	require.NoError(t, err)
	scheduler, err := policy.New(spec, &policy.Setup{Cluster: c, Costs: &sim.Constant{Cluster: c}})
	require.NoError(t, err)
	users, byJob = map[string]int{}, map[int]int{}
	_, err = sim.Run(t.Context(), sim.Config{
		Cluster:    c,
		Scheduler:  scheduler,
		Submitters: []sim.Submitter{submit(jobs...)},
		Until:      until,
		Observe: func(e sim.Event) {
			had := byJob[e.Job.ID]
			switch e.Type {
			case "start":
				byJob[e.Job.ID] = len(e.GPUs)
			case "stop", "end":
				byJob[e.Job.ID] = 0
				if e.Type == "stop" {
					stops++
				}
			}
			users[e.Job.User] += byJob[e.Job.ID] - had
		},
	})
	require.NoError(t, err)
	return users, byJob, stops
}

// TestRunAI follows Run:AI's example: Bob holds all four GPUs, and exactly two of his jobs are
// preempted to give Alice her fair share.
func TestRunAI(t *testing.T) {
	var jobs []*sim.Job
	for i := range 4 {
		jobs = append(jobs, &sim.Job{ID: i, User: "bob", GPUs: 1, Duration: 10 * time.Hour})
	}
	for i := range 3 {
		jobs = append(jobs, &sim.Job{ID: 10 + i, User: "alice", GPUs: 1, Duration: 10 * time.Hour, Submit: time.Hour})
	}
	users, _, stops := simulate(t, "runai", 1, 4, 2*time.Hour, jobs...)
	assert.Equal(t, map[string]int{"bob": 2, "alice": 2}, users)
	assert.Equal(t, 2, stops)
}

// TestRunAIWeights follows the KAI Scheduler's example: two users have quotas of 10 GPUs each and
// share the other 80 in the ratio 3:1.
func TestRunAIWeights(t *testing.T) {
	var jobs []*sim.Job
	for i := range 200 {
		jobs = append(jobs, &sim.Job{ID: i, User: []string{"a", "b"}[i%2], GPUs: 1, Duration: 10 * time.Hour})
	}
	users, _, _ := simulate(t, "runai,quota=10,weights=a:3/b:1", 25, 4, time.Hour, jobs...)
	assert.Equal(t, map[string]int{"a": 70, "b": 30}, users)
}

// TestDRS checks that a high-priority job shrinks an elastic job no further than its minimum size,
// and that the elastic job grows back afterward.
func TestDRS(t *testing.T) {
	elastic := &sim.Job{ID: 1, GPUs: 2, Min: 1, Max: 4, Duration: 10 * time.Hour}
	urgent := &sim.Job{ID: 2, GPUs: 3, Priority: 1, Duration: time.Hour, Submit: time.Hour}
	greedy := &sim.Job{ID: 3, GPUs: 4, Priority: 2, Duration: time.Hour, Submit: 90 * time.Minute}
	for until, want := range map[time.Duration]map[int]int{
		30 * time.Minute:  {1: 4},
		80 * time.Minute:  {1: 1, 2: 3},
		100 * time.Minute: {1: 1, 2: 3},
		121 * time.Minute: {1: 4, 2: 0},
	} {
		_, byJob, _ := simulate(t, "drs", 1, 4, until, elastic, urgent, greedy)
		assert.Equal(t, want, byJob, "after %v", until)
	}
}
