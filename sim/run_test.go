package sim_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// runOnNode simulates up to two jobs of one hour on a node with 2 GPUs, 8 CPUs and 16 GB. Job i gets
// the ID i and GPU i.
func runOnNode(t *testing.T, c sim.Config, jobs ...*sim.Job) (*sim.Result, error) {
	t.Helper()
	var err error
	c.Cluster, err = sim.New(sim.FlatNetwork(10), []sim.Node{{Name: "n", GPUs: 2, CPUs: 8, MemoryGB: 16}})
	require.NoError(t, err)

	for i, j := range jobs {
		j.ID = i
		j.GPUs = 1
		j.Duration = time.Hour
	}
	c.Scheduler = staticScheduler{0: {0}, 1: {1}}
	c.Submitters = []sim.Submitter{submit(jobs...)}
	return sim.Run(t.Context(), c)
}

func TestUntil(t *testing.T) {
	result, err := runOnNode(t, sim.Config{Until: time.Minute}, &sim.Job{})
	require.NoError(t, err)
	assert.InDelta(t, 60, result.GPUSeconds, 1e-9)
	assert.InDelta(t, 0.5, result.Summary().Utilization, 1e-9) // one of two GPUs
}

// One job occupies a GPU throughout. The other joins it at minute 10, and is canceled at minute 20.
func TestWindowCountsIncompleteJobs(t *testing.T) {
	c := sim.Config{Until: 30 * time.Minute, Changes: []sim.Change{{At: 20 * time.Minute, Job: "b", Cancel: true}}}
	result, err := runOnNode(t, c, &sim.Job{}, &sim.Job{Name: "b", Submit: 10 * time.Minute})
	require.NoError(t, err)

	require.Len(t, result.Incomplete, 2)
	assert.Equal(t, 30*time.Minute, result.Incomplete[0].GPUTime)
	assert.Equal(t, 10*time.Minute, result.Incomplete[1].GPUTime)
	assert.InDelta(t, 0.5, result.SummaryOf(sim.SteadyState).Utilization, 1e-9, "from minute 2 to minute 9")
}

// TestLostWork checks that a job resumes from its last checkpoint with a new time limit. It also lists
// its changes out of order.
func TestLostWork(t *testing.T) {
	changes := []sim.Change{
		{At: time.Hour, Node: "n", GPU: -1, Up: true},
		{At: 50 * time.Minute, Node: "n", GPU: -1},
	}
	job := &sim.Job{Checkpoint: 20 * time.Minute, Limit: time.Hour}
	result, err := runOnNode(t, sim.Config{Changes: changes}, job)
	require.NoError(t, err)

	// The job loses the 10 minutes since its checkpoint at minute 40, and has 20 left at minute 60.
	assert.Equal(t, 80*time.Minute, result.End)
	assert.InDelta(t, 600, result.RedoneGPUSeconds, 1e-9)
}

// TestCancel checks that a job has the spare CPUs until its neighbor is canceled, and then all.
func TestCancel(t *testing.T) {
	cancelNeighbor := []sim.Change{{At: 40 * time.Minute, Job: "b", Cancel: true}}
	job := &sim.Job{CPUUsage: 8}
	neighbor := &sim.Job{Name: "b", CPUs: 6}
	result, err := runOnNode(t, sim.Config{Changes: cancelNeighbor}, job, neighbor)
	require.NoError(t, err)

	// With 2 of its 8 CPUs, the job does 10 minutes of work in the first 40, which leaves 50.
	assert.Equal(t, 90*time.Minute, result.End)
	assert.Equal(t, 1, result.Canceled)
	assert.Len(t, result.Jobs, 1)
}

func TestTimeLimit(t *testing.T) {
	result, err := runOnNode(t, sim.Config{}, &sim.Job{Limit: time.Minute}, &sim.Job{Limit: time.Hour})
	require.NoError(t, err)
	assert.Equal(t, time.Minute, result.Jobs[0].End)
	assert.Equal(t, 1, result.Summary().TimedOut)
}

func TestOvercommit(t *testing.T) {
	_, err := runOnNode(t, sim.Config{}, &sim.Job{MemoryGB: 10}, &sim.Job{MemoryGB: 10})
	assert.ErrorContains(t, err, "without enough CPUs or memory")

	_, err = runOnNode(t, sim.Config{}, &sim.Job{Speeds: map[string]float64{"h100": 1}})
	assert.ErrorContains(t, err, "cannot use GPU type")
}

func TestTimeOverflow(t *testing.T) {
	const century = 100 * 365 * 24 * time.Hour
	c, err := sim.Uniform(1, 4, sim.FlatNetwork(10))
	require.NoError(t, err)
	run := func(at sim.Time) (*sim.Result, error) {
		job := &sim.Job{GPUs: 4, Submit: at, Duration: century}
		return sim.Run(t.Context(), sim.Config{
			Cluster:    c,
			Scheduler:  staticScheduler{0: {0, 1, 2, 3}},
			Submitters: []sim.Submitter{submit(job)},
		})
	}

	// Four centuries of GPU time must saturate instead of wrapping around.
	result, err := run(0)
	require.NoError(t, err)
	assert.Greater(t, result.Jobs[0].GPUTime, century)

	_, err = run(2 * century)
	assert.ErrorContains(t, err, "exceeds 292 years")
}

func TestMeanJCTDoesNotOverflow(t *testing.T) {
	const wait = 200 * 365 * 24 * time.Hour
	c, err := sim.Uniform(1, 2, sim.FlatNetwork(10))
	require.NoError(t, err)

	// Both jobs have a Submit of zero but arrive much later, so the sum of their JCTs is 400 years.
	late := workload.Trace{Jobs: []workload.Arrival{
		{At: wait, Job: &sim.Job{ID: 0, GPUs: 1}},
		{At: wait, Job: &sim.Job{ID: 1, GPUs: 1}},
	}}

	// probe submits nothing. Its second call reads the mean after both jobs have ended.
	var mean sim.Time
	probe := func(v *sim.View) ([]*sim.Job, sim.Time) {
		_, mean = v.Ended()
		if v.Now() == 0 {
			return nil, wait + time.Hour
		}
		return nil, sim.Never
	}

	_, err = sim.Run(t.Context(), sim.Config{
		Cluster:    c,
		Scheduler:  staticScheduler{0: {0}, 1: {1}},
		Submitters: []sim.Submitter{late.Submitter(), probe},
	})
	require.NoError(t, err)
	assert.Equal(t, wait, mean)
}

func TestChangeOfUnknownGPU(t *testing.T) {
	_, err := runOnNode(t, sim.Config{Changes: []sim.Change{{Node: "n0", GPU: -1}}})
	assert.ErrorContains(t, err, `unknown node "n0", want a name such as "n"`)

	_, err = runOnNode(t, sim.Config{Changes: []sim.Change{{Node: "n", GPU: 2}}})
	assert.ErrorContains(t, err, `GPU 2 of node "n", want 0 to 1`)
}
