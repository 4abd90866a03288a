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

// script is a Scheduler that gives jobs the GPUs that a table says, as soon as these are free.
type script map[int][]sim.GPU

func (s script) Schedule(v *sim.View) (decisions []sim.Decision, _ sim.Time) {
	room := v.Room()
	for _, a := range v.Waiting() {
		free := true
		for _, g := range s[a.ID] {
			free = free && room.Has(g)
		}
		if free {
			room.Take(s[a.ID])
			decisions = append(decisions, sim.Decision{Job: a, On: s[a.ID]})
		}
	}
	return decisions, sim.Never
}

// at submits jobs at their times.
func at(jobs ...*sim.Job) sim.Submitter { return workload.Of(jobs...).Submitter() }

func run(t *testing.T, c sim.Config) map[int]sim.Outcome {
	t.Helper()
	result, err := sim.Run(t.Context(), c)
	require.NoError(t, err)
	jobs := map[int]sim.Outcome{}
	for _, o := range result.Jobs {
		jobs[o.ID] = o
	}
	return jobs
}

// TestContention: a job on two nodes slows down while a neighbour's ring passes the same network cards, and only then.
func TestContention(t *testing.T) {
	c, err := sim.Uniform(2, 4, sim.Links(10))
	require.NoError(t, err)
	job := func(id int, submit, work time.Duration) *sim.Job {
		return &sim.Job{ID: id, GPUs: 2, Submit: submit, Work: work, Bytes: 1e9, Step: time.Millisecond}
	}
	apart, beside := []sim.GPU{0, 4}, []sim.GPU{1, 5}
	alone := run(t, sim.Config{Cluster: c, Scheduler: script{1: apart}, Costs: sim.NewRing(c), Submitters: []sim.Submitter{at(job(1, 0, time.Hour))}})[1].End
	slowdown := float64(alone) / float64(time.Hour)
	assert.InDelta(t, 8, slowdown, 0.1, "the network card has an eighth of the bandwidth within a node")
	both := run(t, sim.Config{Cluster: c, Scheduler: script{1: apart, 2: beside}, Costs: sim.NewRing(c),
		Submitters: []sim.Submitter{at(job(1, 0, time.Hour), job(2, time.Hour, time.Hour/8))}})
	assert.InDelta(t, 2*alone.Hours()/8, (both[2].End - time.Hour).Hours(), 0.02, "the neighbour takes twice as long as alone")
	assert.InDelta(t, alone.Hours()+1, both[1].End.Hours(), 0.02, "the job loses half of the time that the neighbour is there")
	within := run(t, sim.Config{Cluster: c, Scheduler: script{1: apart, 2: {1, 2}}, Costs: sim.NewRing(c),
		Submitters: []sim.Submitter{at(job(1, 0, time.Hour), job(2, time.Hour, time.Hour))}})
	assert.Equal(t, alone, within[1].End, "a neighbour within one node takes nothing")
}

// TestFailures: a job goes on where it was when its node has failed and come back, and when a rank has failed; nodes that come later give nothing before.
func TestFailures(t *testing.T) {
	c, err := sim.Uniform(2, 1, sim.Links(10))
	require.NoError(t, err)
	jobs := run(t, sim.Config{Cluster: c, Scheduler: script{1: {0}, 2: {1}}, Submitters: []sim.Submitter{at(&sim.Job{ID: 1, GPUs: 1, Work: time.Hour}, &sim.Job{ID: 2, GPUs: 1, Work: time.Hour})},
		Changes: []sim.Change{{At: 30 * time.Minute, Node: "n0", GPU: -1}, {At: 2 * time.Hour, Node: "n0", GPU: 0, Up: true}, {At: 3 * time.Hour, Node: "n1", GPU: -1, Up: true}, {At: 200 * time.Minute, Job: 2}}})
	assert.Equal(t, 150*time.Minute, jobs[1].End)
	assert.Equal(t, 1, jobs[1].Stops)
	assert.Equal(t, 3*time.Hour, jobs[2].Start)
	assert.Equal(t, 4*time.Hour, jobs[2].End, "a rank failed, and the job was started again at once")
}

// TestSummary: GPUs can be busy for longer than a Time holds, and what happens after the last job does not count.
func TestSummary(t *testing.T) {
	c, err := sim.Uniform(1, 4, sim.Links(10))
	require.NoError(t, err)
	result, err := sim.Run(t.Context(), sim.Config{Cluster: c, Scheduler: script{1: {0, 1, 2, 3}}, Submitters: []sim.Submitter{at(&sim.Job{ID: 1, GPUs: 4, Work: 1e6 * time.Hour})},
		Changes: []sim.Change{{At: 2e6 * time.Hour, Node: "n0", GPU: -1}}})
	require.NoError(t, err)
	assert.Equal(t, 1e6*time.Hour, result.End)
	assert.InDelta(t, 1, result.Summary().Utilization, 1e-9)
}

// TestErrors: a scheduler that gives away what is taken, and jobs that nobody runs, end a simulation with an error that names them.
func TestErrors(t *testing.T) {
	c, err := sim.Uniform(1, 2, sim.Links(10))
	require.NoError(t, err)
	two := at(&sim.Job{ID: 1, GPUs: 1, Work: time.Hour}, &sim.Job{ID: 2, GPUs: 1, Work: time.Hour})
	_, err = sim.Run(t.Context(), sim.Config{Cluster: c, Scheduler: greedy{}, Submitters: []sim.Submitter{two}})
	assert.ErrorContains(t, err, "gives job 2 GPU 0, which is not free")
	_, err = sim.Run(t.Context(), sim.Config{Cluster: c, Scheduler: lazy{}, Submitters: []sim.Submitter{at(&sim.Job{ID: 7, GPUs: 1, Work: time.Hour})}})
	assert.ErrorIs(t, err, sim.ErrStuck)
	assert.ErrorContains(t, err, "job 7")
	_, err = sim.New(placementLevels(), []sim.Node{{Name: "n", GPUs: 65}})
	assert.ErrorContains(t, err, "65 GPUs")
}

type greedy struct{}

func (greedy) Schedule(v *sim.View) (d []sim.Decision, _ sim.Time) {
	for _, a := range v.Waiting() {
		d = append(d, sim.Decision{Job: a, On: []sim.GPU{0}})
	}
	return d, sim.Never
}

type lazy struct{}

func (lazy) Schedule(*sim.View) ([]sim.Decision, sim.Time) { return nil, sim.Never }

func placementLevels() []placement.Level { return sim.Links(10) }

// steady are costs whose jobs advance by a course: each takes an hour with its GPUs.
type steady struct{ sim.Constant }

func (*steady) Course(*sim.Job) sim.Course { return &hour{left: time.Hour} }

type hour struct {
	left, since time.Duration
	runs        bool
}

func (h *hour) Place(now time.Duration, on []sim.GPU, _ time.Duration) {
	h.since, h.runs = now, on != nil
}
func (h *hour) Advance(now time.Duration) (time.Duration, bool) { return now, now-h.since >= h.left }
func (h *hour) Next(time.Duration) time.Duration                { return h.since + h.left }
func (h *hour) Remaining() time.Duration                        { return h.left }

// foresight asks, when the second job comes, what will be.
type foresight struct {
	script
	mean time.Duration
	err  error
}

func (f *foresight) Schedule(v *sim.View) ([]sim.Decision, sim.Time) {
	if len(v.Running()) > 0 && f.mean == 0 {
		f.mean, f.err = v.Ahead(context.Background(), f.script)
	}
	return f.script.Schedule(v)
}

// TestAhead: jobs that advance by a course end in a simulation within the simulation, too.
func TestAhead(t *testing.T) {
	c, err := sim.Uniform(1, 1, sim.Links(10))
	require.NoError(t, err)
	f := &foresight{script: script{1: {0}, 2: {0}}}
	run(t, sim.Config{Cluster: c, Scheduler: f, Costs: &steady{sim.Constant{Cluster: c}},
		Submitters: []sim.Submitter{at(&sim.Job{ID: 1, GPUs: 1}, &sim.Job{ID: 2, GPUs: 1, Submit: time.Second})}})
	require.NoError(t, f.err)
	assert.InDelta(t, 1.5, f.mean.Hours(), 0.01)
}
