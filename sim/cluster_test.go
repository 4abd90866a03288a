package sim_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// staticScheduler is a Scheduler that gives jobs the GPUs that a table says, as soon as these are free.
type staticScheduler map[int][]sim.GPU

func (s staticScheduler) Schedule(v *sim.View) (decisions []sim.Decision, _ sim.Time) {
	pool := v.Free()
	for _, a := range v.Waiting() {
		free := true
		for _, g := range s[a.ID] {
			free = free && pool.Contains(g)
		}
		if free {
			pool.Take(s[a.ID])
			decisions = append(decisions, sim.Decision{Job: a, Alloc: s[a.ID]})
		}
	}
	return decisions, sim.Never
}

// submit submits jobs at their times.
func submit(jobs ...*sim.Job) sim.Submitter { return workload.FromJobs(jobs...).Submitter() }

func run(t *testing.T, c sim.Config) map[int]sim.JobResult {
	t.Helper()
	result, err := sim.Run(t.Context(), c)
	require.NoError(t, err)
	jobs := map[int]sim.JobResult{}
	for _, o := range result.Jobs {
		jobs[o.ID] = o
	}
	return jobs
}

// TestContention: a job on two nodes slows down while a neighbour's ring passes the same network cards, and only then.
func TestContention(t *testing.T) {
	c, err := sim.Uniform(2, 4, sim.FlatNetwork(10))
	require.NoError(t, err)
	job := func(id int, submit, work time.Duration) *sim.Job {
		return &sim.Job{ID: id, GPUs: 2, Submit: submit, Duration: work, Bytes: 1e9, Step: time.Millisecond}
	}
	crossNode, neighbor := []sim.GPU{0, 4}, []sim.GPU{1, 5}
	alone := run(t, sim.Config{Cluster: c, Scheduler: staticScheduler{1: crossNode}, Costs: sim.NewRing(c), Submitters: []sim.Submitter{submit(job(1, 0, time.Hour))}})[1].End
	slowdown := float64(alone) / float64(time.Hour)
	assert.InDelta(t, 8, slowdown, 0.1, "the network card has an eighth of the bandwidth within a node")
	both := run(t, sim.Config{Cluster: c, Scheduler: staticScheduler{1: crossNode, 2: neighbor}, Costs: sim.NewRing(c),
		Submitters: []sim.Submitter{submit(job(1, 0, time.Hour), job(2, time.Hour, time.Hour/8))}})
	assert.InDelta(t, 2*alone.Hours()/8, (both[2].End - time.Hour).Hours(), 0.02, "the neighbour takes twice as long as alone")
	assert.InDelta(t, alone.Hours()+1, both[1].End.Hours(), 0.02, "the job loses half of the time that the neighbour is there")
	within := run(t, sim.Config{Cluster: c, Scheduler: staticScheduler{1: crossNode, 2: {1, 2}}, Costs: sim.NewRing(c),
		Submitters: []sim.Submitter{submit(job(1, 0, time.Hour), job(2, time.Hour, time.Hour))}})
	assert.Equal(t, alone, within[1].End, "a neighbour within one node takes nothing")
}

// TestFailures: a job goes on where it was when its node has failed and come back, and when a rank has failed; nodes that come later give nothing before.
func TestFailures(t *testing.T) {
	c, err := sim.Uniform(2, 1, sim.FlatNetwork(10))
	require.NoError(t, err)
	jobs := run(t, sim.Config{Cluster: c, Scheduler: staticScheduler{1: {0}, 2: {1}}, Submitters: []sim.Submitter{submit(&sim.Job{ID: 1, GPUs: 1, Duration: time.Hour}, &sim.Job{ID: 2, GPUs: 1, Duration: time.Hour})},
		Changes: []sim.Change{{At: 30 * time.Minute, Node: "n0", GPU: -1}, {At: 2 * time.Hour, Node: "n0", GPU: 0, Up: true}, {At: 3 * time.Hour, Node: "n1", GPU: -1, Up: true}, {At: 200 * time.Minute, Job: 2}}})
	assert.Equal(t, 150*time.Minute, jobs[1].End)
	assert.Equal(t, 1, jobs[1].Preemptions)
	assert.Equal(t, 3*time.Hour, jobs[2].Start)
	assert.Equal(t, 4*time.Hour, jobs[2].End, "a rank failed, and the job was started again at once")
}

// TestSummary: GPUs can be busy for longer than a Time holds, and what happens after the last job does not count.
func TestSummary(t *testing.T) {
	c, err := sim.Uniform(1, 4, sim.FlatNetwork(10))
	require.NoError(t, err)
	result, err := sim.Run(t.Context(), sim.Config{Cluster: c, Scheduler: staticScheduler{1: {0, 1, 2, 3}}, Submitters: []sim.Submitter{submit(&sim.Job{ID: 1, GPUs: 4, Duration: 1e6 * time.Hour})},
		Changes: []sim.Change{{At: 2e6 * time.Hour, Node: "n0", GPU: -1}}})
	require.NoError(t, err)
	assert.Equal(t, 1e6*time.Hour, result.End)
	assert.InDelta(t, 1, result.Summary().Utilization, 1e-9)
}

// TestErrors: a scheduler that gives away what is taken, and jobs that nobody runs, end a simulation with an error that names them.
func TestErrors(t *testing.T) {
	c, err := sim.Uniform(1, 2, sim.FlatNetwork(10))
	require.NoError(t, err)
	two := submit(&sim.Job{ID: 1, GPUs: 1, Duration: time.Hour}, &sim.Job{ID: 2, GPUs: 1, Duration: time.Hour})
	_, err = sim.Run(t.Context(), sim.Config{Cluster: c, Scheduler: doubleBookingScheduler{}, Submitters: []sim.Submitter{two}})
	assert.ErrorContains(t, err, "gives job 2 GPU 0, which is not free")
	_, err = sim.Run(t.Context(), sim.Config{Cluster: c, Scheduler: idleScheduler{}, Submitters: []sim.Submitter{submit(&sim.Job{ID: 7, GPUs: 1, Duration: time.Hour})}})
	assert.ErrorIs(t, err, sim.ErrStuck)
	assert.ErrorContains(t, err, "job 7")
	_, err = sim.New(placementLevels(), []sim.Node{{Name: "n", GPUs: 65}})
	assert.ErrorContains(t, err, "65 GPUs")
}

type doubleBookingScheduler struct{}

func (doubleBookingScheduler) Schedule(v *sim.View) (d []sim.Decision, _ sim.Time) {
	for _, a := range v.Waiting() {
		d = append(d, sim.Decision{Job: a, Alloc: []sim.GPU{0}})
	}
	return d, sim.Never
}

type idleScheduler struct{}

func (idleScheduler) Schedule(*sim.View) ([]sim.Decision, sim.Time) { return nil, sim.Never }

func placementLevels() []placement.Level { return sim.FlatNetwork(10) }

// oneHourCosts are costs whose jobs advance by a course: each takes an hour with its GPUs.
type oneHourCosts struct{ sim.Constant }

func (*oneHourCosts) Progress(*sim.Job) sim.Progress { return &oneHourProgress{left: time.Hour} }

type oneHourProgress struct {
	left, since time.Duration
	runs        bool
}

func (h *oneHourProgress) Place(now time.Duration, alloc []sim.GPU, _ time.Duration) {
	h.since, h.runs = now, alloc != nil
}
func (h *oneHourProgress) Advance(now time.Duration) (time.Duration, bool) {
	return now, now-h.since >= h.left
}
func (h *oneHourProgress) Next(time.Duration) time.Duration { return h.since + h.left }
func (h *oneHourProgress) Remaining() time.Duration         { return h.left }

// predictingScheduler asks, when the second job comes, what will be.
type predictingScheduler struct {
	staticScheduler
	mean time.Duration
	err  error
}

func (f *predictingScheduler) Schedule(v *sim.View) ([]sim.Decision, sim.Time) {
	if len(v.Running()) > 0 && f.mean == 0 {
		f.mean, f.err = v.PredictJCT(context.Background(), f.staticScheduler)
	}
	return f.staticScheduler.Schedule(v)
}

// TestPredictJCT: jobs that advance by a course end in a simulation within the simulation, too.
func TestPredictJCT(t *testing.T) {
	c, err := sim.Uniform(1, 1, sim.FlatNetwork(10))
	require.NoError(t, err)
	f := &predictingScheduler{staticScheduler: staticScheduler{1: {0}, 2: {0}}}
	run(t, sim.Config{Cluster: c, Scheduler: f, Costs: &oneHourCosts{sim.Constant{Cluster: c}},
		Submitters: []sim.Submitter{submit(&sim.Job{ID: 1, GPUs: 1}, &sim.Job{ID: 2, GPUs: 1, Submit: time.Second})}})
	require.NoError(t, f.err)
	assert.InDelta(t, 1.5, f.mean.Hours(), 0.01)
}
