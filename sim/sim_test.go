package sim_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// staticScheduler maps job IDs to fixed GPUs and starts each job once its GPUs are free.
type staticScheduler map[int][]sim.GPU

func (s staticScheduler) Schedule(v *sim.View) ([]sim.Decision, sim.Time) {
	var decisions []sim.Decision
	pool := v.Free()
	for _, j := range v.Waiting() {
		if gpus := s[j.ID]; pool.Fits(gpus) {
			pool.Take(gpus)
			decisions = append(decisions, sim.Decision{Job: j, Alloc: gpus})
		}
	}
	return decisions, sim.Never
}

func submit(jobs ...*sim.Job) sim.Submitter { return workload.FromJobs(jobs...).Submitter() }

// run simulates c and returns the results by job ID.
func run(t *testing.T, c sim.Config) map[int]sim.JobResult {
	t.Helper()
	result, err := sim.Run(t.Context(), c)
	require.NoError(t, err)
	jobs := map[int]sim.JobResult{}
	for _, jr := range result.Jobs {
		jobs[jr.ID] = jr
	}
	return jobs
}

// TestContention checks that a two-node job slows down only while another job shares its NICs.
func TestContention(t *testing.T) {
	c, err := sim.Uniform(2, 4, sim.FlatNetwork(10))
	require.NoError(t, err)

	// The jobs spend nearly all of their time communicating. GPUs 0 to 3 are on the first node.
	job := func(id int, submit, work time.Duration) *sim.Job {
		return &sim.Job{ID: id, GPUs: 2, Submit: submit, Duration: work, Bytes: 1e9, Step: time.Millisecond}
	}
	simulate := func(gpus staticScheduler, jobs ...*sim.Job) map[int]sim.JobResult {
		return run(t, sim.Config{
			Cluster:    c,
			Scheduler:  gpus,
			Costs:      sim.NewRing(c),
			Submitters: []sim.Submitter{submit(jobs...)},
		})
	}
	crossNode := []sim.GPU{0, 4}

	alone := simulate(staticScheduler{1: crossNode}, job(1, 0, time.Hour))[1].End
	slowdown := float64(alone) / float64(time.Hour)
	assert.InDelta(t, 8, slowdown, 0.1, "the NIC has 1/8 of the intra-node bandwidth")

	// The second job would take one hour alone. Sharing the NICs takes two, which costs the first job one.
	sameNICs := []sim.GPU{1, 5}
	both := simulate(staticScheduler{1: crossNode, 2: sameNICs}, job(1, 0, time.Hour), job(2, time.Hour, time.Hour/8))
	secondRunTime := both[2].End - time.Hour
	assert.InDelta(t, 2*alone.Hours()/8, secondRunTime.Hours(), 0.02, "contention should double the second job's run time")
	assert.InDelta(t, alone.Hours()+1, both[1].End.Hours(), 0.02, "the first job should run at half speed under contention")

	oneNode := []sim.GPU{1, 2}
	within := simulate(staticScheduler{1: crossNode, 2: oneNode}, job(1, 0, time.Hour), job(2, time.Hour, time.Hour))
	assert.Equal(t, alone, within[1].End, "a single-node job should not cause contention")
}

// TestFailures checks that jobs keep their progress across node and rank failures, and that a node
// is unavailable until it joins the cluster.
func TestFailures(t *testing.T) {
	c, err := sim.Uniform(2, 1, sim.FlatNetwork(10))
	require.NoError(t, err)
	jobs := run(t, sim.Config{
		Cluster:   c,
		Scheduler: staticScheduler{1: {0}, 2: {1}},
		Submitters: []sim.Submitter{
			submit(&sim.Job{ID: 1, GPUs: 1, Duration: time.Hour}, &sim.Job{ID: 2, GPUs: 1, Duration: time.Hour}),
		},
		Changes: []sim.Change{
			{At: 30 * time.Minute, Node: "n0", GPU: -1}, // job 1 is half done
			{At: 2 * time.Hour, Node: "n0", GPU: 0, Up: true},
			{At: 3 * time.Hour, Node: "n1", GPU: -1, Up: true}, // n1 is offline until then
			{At: 200 * time.Minute, Job: "2"},
		},
	})

	assert.Equal(t, 150*time.Minute, jobs[1].End)
	assert.Equal(t, 1, jobs[1].Preemptions)
	assert.Equal(t, 3*time.Hour, jobs[2].Start)
	assert.Equal(t, 4*time.Hour, jobs[2].End, "the job should restart immediately after a rank failure")
}

// TestEventsOfLateGPUs checks that an observer can tell from the events alone which GPUs are online.
func TestEventsOfLateGPUs(t *testing.T) {
	c, err := sim.Uniform(2, 2, sim.FlatNetwork(10))
	require.NoError(t, err)

	var events []sim.Event
	run(t, sim.Config{
		Cluster:    c,
		Scheduler:  staticScheduler{1: {0}},
		Submitters: []sim.Submitter{submit(&sim.Job{ID: 1, GPUs: 1, Duration: time.Hour})},
		Changes:    []sim.Change{{At: time.Minute, Node: "n1", GPU: 1, Up: true}},
		Observe: func(e sim.Event) {
			if e.Job == nil {
				events = append(events, e)
			}
		},
	})

	assert.Equal(t, []sim.Event{
		{Type: "down", Node: "n1", GPUs: []sim.GPU{3}},
		{At: time.Minute, Type: "up", Node: "n1", GPUs: []sim.GPU{3}},
	}, events)
}

// TestSummary checks that total GPU time may exceed the range of Time, and that changes after the
// last job completes do not extend the makespan.
func TestSummary(t *testing.T) {
	c, err := sim.Uniform(1, 4, sim.FlatNetwork(10))
	require.NoError(t, err)
	result, err := sim.Run(t.Context(), sim.Config{
		Cluster:    c,
		Scheduler:  staticScheduler{1: {0, 1, 2, 3}},
		Submitters: []sim.Submitter{submit(&sim.Job{ID: 1, GPUs: 4, Duration: 1e6 * time.Hour})},
		Changes:    []sim.Change{{At: 2e6 * time.Hour, Node: "n0", GPU: -1}},
	})
	require.NoError(t, err)
	assert.Equal(t, 1e6*time.Hour, result.End)
	assert.InDelta(t, 1, result.Summary().Utilization, 1e-9)
}

// TestErrors checks the errors for double allocation, unschedulable jobs and oversized nodes.
func TestErrors(t *testing.T) {
	c, err := sim.Uniform(1, 2, sim.FlatNetwork(10))
	require.NoError(t, err)

	two := submit(&sim.Job{ID: 1, GPUs: 1, Duration: time.Hour}, &sim.Job{ID: 2, GPUs: 1, Duration: time.Hour})
	_, err = sim.Run(t.Context(), sim.Config{
		Cluster:    c,
		Scheduler:  doubleBookingScheduler{},
		Submitters: []sim.Submitter{two},
	})
	assert.ErrorContains(t, err, "assigned GPU 0 to job 2, but the GPU is not free")

	_, err = sim.Run(t.Context(), sim.Config{
		Cluster:    c,
		Scheduler:  idleScheduler{},
		Submitters: []sim.Submitter{submit(&sim.Job{ID: 7, GPUs: 1, Duration: time.Hour})},
	})
	assert.ErrorIs(t, err, sim.ErrStuck)
	assert.ErrorContains(t, err, "job 7")

	_, err = sim.New(sim.FlatNetwork(10), []sim.Node{{Name: "n", GPUs: 5000}})
	assert.ErrorContains(t, err, "5000 GPUs")
}

// doubleBookingScheduler gives GPU 0 to every job.
type doubleBookingScheduler struct{}

func (doubleBookingScheduler) Schedule(v *sim.View) ([]sim.Decision, sim.Time) {
	var decisions []sim.Decision
	for _, j := range v.Waiting() {
		decisions = append(decisions, sim.Decision{Job: j, Alloc: []sim.GPU{0}})
	}
	return decisions, sim.Never
}

// idleScheduler never starts a job.
type idleScheduler struct{}

func (idleScheduler) Schedule(*sim.View) ([]sim.Decision, sim.Time) { return nil, sim.Never }

// oneHourCosts gives every job a progress model that completes after one hour.
type oneHourCosts struct{ sim.Constant }

func (*oneHourCosts) Progress(*sim.Job) sim.Progress { return &oneHourProgress{left: time.Hour} }

// oneHourProgress completes a fixed time after it was last placed.
type oneHourProgress struct {
	left, since time.Duration
}

func (h *oneHourProgress) Place(now time.Duration, _ []sim.GPU, _ time.Duration) {
	h.since = now
}

func (h *oneHourProgress) Advance(now time.Duration) (time.Duration, bool) {
	return now, now-h.since >= h.left
}

func (h *oneHourProgress) Next(time.Duration) time.Duration { return h.since + h.left }

func (h *oneHourProgress) Remaining() time.Duration { return h.left }

// predictingScheduler calls PredictJCT when the second job arrives.
type predictingScheduler struct {
	staticScheduler
	mean time.Duration
	err  error
}

func (p *predictingScheduler) Schedule(v *sim.View) ([]sim.Decision, sim.Time) {
	if len(v.Running()) > 0 && p.mean == 0 {
		p.mean, p.err = v.PredictJCT(context.Background(), p.staticScheduler)
	}
	return p.staticScheduler.Schedule(v)
}

// TestPredictJCT checks that jobs with a progress model complete in a forked simulation.
func TestPredictJCT(t *testing.T) {
	c, err := sim.Uniform(1, 1, sim.FlatNetwork(10))
	require.NoError(t, err)
	p := &predictingScheduler{staticScheduler: staticScheduler{1: {0}, 2: {0}}}
	first := &sim.Job{ID: 1, GPUs: 1}
	second := &sim.Job{ID: 2, GPUs: 1, Submit: time.Second}
	run(t, sim.Config{
		Cluster:    c,
		Scheduler:  p,
		Costs:      &oneHourCosts{sim.Constant{Cluster: c}},
		Submitters: []sim.Submitter{submit(first, second)},
	})

	// The jobs share one GPU, so they complete after one and two hours.
	require.NoError(t, p.err)
	assert.InDelta(t, 1.5, p.mean.Hours(), 0.01)
}
