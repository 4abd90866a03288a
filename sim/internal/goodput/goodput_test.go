package goodput_test

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/internal/goodput"
)

// files maps the names of a model's measurement files to their contents.
type files map[string]string

// measured describes a model that trains for two epochs, each of 100 steps at batch size 8 or 30
// steps at batch size 64. A GPU processes 8 samples per second, and using two nodes adds 0.5 s per
// step.
var measured = files{
	"validation-8.csv": `progress,iteration,grad_sqr,grad_var
100,100,1,4
200,200,1,4
`,
	"validation-64.csv": `progress,iteration,grad_sqr,grad_var
100,30,1,4
200,60,1,4
`,
	"placements.csv": `placement,local_bsz,step_time,sync_time
1,4,0.5,0
1,8,1,0
2,4,0.5,0
2,8,1,0
11,4,1,0.5
11,8,1.5,0.5
1111,8,1,0
1111,11,2,0
`,
	"scalability.csv": `num_nodes,num_replicas,local_bsz,step_time,sync_time
6,6,8,100,0
6,6,11,4,0
`,
}

// with returns a copy of f with one file added or replaced.
func (f files) with(name, text string) files {
	f = maps.Clone(f)
	f[name] = text
	return f
}

// model is the name of the measured model.
const model = "toy"

// read writes the files to a directory and reads them for a cluster of six nodes.
func (f files) read(t *testing.T, gpusPerNode int) (*goodput.Costs, error) {
	t.Helper()
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, model), 0o700))
	for name, text := range f {
		require.NoError(t, os.WriteFile(filepath.Join(dir, model, name), []byte(text), 0o600))
	}

	c, err := sim.Uniform(6, gpusPerNode, sim.FlatNetwork(10))
	require.NoError(t, err)
	return goodput.Read(dir, c)
}

// allocations holds a job's GPUs by the time at which it gets them. Nil preempts the job.
type allocations map[sim.Time][]sim.GPU

// script is a scheduler that runs every minute and reallocates a single job at fixed times.
type script struct {
	allocs     allocations
	launch     sim.Time
	sawRunning map[sim.Time]bool // whether the job was running at each call
}

func (s *script) Schedule(v *sim.View) ([]sim.Decision, sim.Time) {
	s.sawRunning[v.Now()] = len(v.Running()) > 0
	nextMinute := v.Now().Truncate(time.Minute) + time.Minute

	alloc, ok := s.allocs[v.Now()]
	if !ok {
		return nil, nextMinute
	}
	job := slices.Concat(v.Waiting(), v.Running())[0]
	return []sim.Decision{{Job: job, Alloc: alloc, Delay: s.launch}}, nextMinute
}

// run simulates the job on 2-GPU nodes and returns its completion time.
func (s *script) run(t *testing.T, f files, batch int) sim.Time {
	t.Helper()
	costs, err := f.read(t, 2)
	require.NoError(t, err)

	s.sawRunning = map[sim.Time]bool{}
	submit := func(*sim.View) ([]*sim.Job, sim.Time) {
		return []*sim.Job{{GPUs: 1, Model: model, Batch: batch}}, sim.Never
	}
	result, err := sim.Run(t.Context(), sim.Config{
		Cluster:    costs.Cluster,
		Costs:      costs,
		Scheduler:  s,
		Submitters: []sim.Submitter{submit},
	})
	require.NoError(t, err)
	return result.Jobs[0].End
}

// TestProgress checks completion times against the measurements. At batch size 8, the job needs 200
// steps. They take 1 s on one GPU, 0.5 s on two GPUs of one node, and 1 s on two nodes.
func TestProgress(t *testing.T) {
	const s = time.Second
	oneGPU := []sim.GPU{0}
	oneNode := []sim.GPU{0, 1}
	twoNodes := []sim.GPU{0, 2}
	for _, test := range []struct {
		name    string
		allocs  allocations
		launch  sim.Time
		batch   int
		wantEnd sim.Time
	}{
		{name: "one GPU", allocs: allocations{0: oneGPU}, batch: 8, wantEnd: 200 * s},
		{name: "two GPUs on one node", allocs: allocations{0: oneNode}, batch: 8, wantEnd: 100 * s},
		{name: "two GPUs on two nodes", allocs: allocations{0: twoNodes}, batch: 8, wantEnd: 200 * s},
		{name: "launch delay", allocs: allocations{0: oneNode}, launch: 30 * s, batch: 8, wantEnd: 130 * s},
		{
			name:    "resized with 170 steps left",
			allocs:  allocations{0: oneGPU, 60 * s: oneNode},
			launch:  30 * s,
			batch:   8,
			wantEnd: 175 * s, // 60 s, another launch, and 170 steps of 0.5 s
		},
		{
			name:    "preempted for a minute",
			allocs:  allocations{0: oneNode, 60 * s: nil, 120 * s: oneNode},
			batch:   8,
			wantEnd: 160 * s,
		},
		{
			name:    "batch size 16 makes 5/3 the progress per step",
			allocs:  allocations{0: oneNode},
			batch:   16,
			wantEnd: 120 * s, // steps of 1 s, each with a gain of (4+1)/(4/2+1)
		},
	} {
		scheduler := &script{allocs: test.allocs, launch: test.launch}
		end := scheduler.run(t, measured, test.batch)
		assert.Equal(t, test.wantEnd, end, test.name)
	}
}

// TestRoundsToSeconds checks that a job with 0.4 s left at a round boundary completes at the
// boundary but is still visible to the scheduler, as in the Pollux simulator.
func TestRoundsToSeconds(t *testing.T) {
	short := measured.with("validation-8.csv", "progress,iteration,grad_sqr,grad_var\n60.4,60,1,4\n")
	scheduler := &script{allocs: allocations{0: {0}}}

	end := scheduler.run(t, short, 8)
	assert.Equal(t, time.Minute, end)
	assert.True(t, scheduler.sawRunning[time.Minute])
}

// TestInterpolation estimates the step time on five nodes from measurements on four and six.
func TestInterpolation(t *testing.T) {
	// The local batch size is 10, two thirds of the way between the measurements at 8 and 11.
	const (
		onFourNodes = 1 + (2-1)*2.0/3
		onSixNodes  = 100 + (4-100)*2.0/3
		stepSeconds = (onFourNodes + onSixNodes) / 2
		stepsLeft   = 47.5 // in one epoch at batch size 50, between 100 at 8 and 30 at 64
	)
	costs, err := measured.read(t, 1)
	require.NoError(t, err)

	progress := costs.Progress(&sim.Job{GPUs: 5, Model: model, Batch: 50})
	assert.InDelta(t, stepSeconds*stepsLeft, progress.Remaining().Seconds(), 1e-6)
}

// estimator is the progress model with the methods that the optimus and pollux policies use.
type estimator interface {
	sim.Progress
	MaxGPUs() int
	RemainingSeconds(gpus int) float64
	Adapt()
	ScaleLimit() int
	Goodput(gpus int) float64
}

// newEstimator returns the progress model of a job with batch size 8 on 2-GPU nodes.
func newEstimator(t *testing.T) estimator {
	t.Helper()
	costs, err := measured.read(t, 2)
	require.NoError(t, err)
	return costs.Progress(&sim.Job{GPUs: 1, Model: model, Batch: 8}).(estimator)
}

// TestPredictions checks the estimators used by the optimus policy.
func TestPredictions(t *testing.T) {
	progress := newEstimator(t)
	assert.Equal(t, 2, progress.MaxGPUs()) // the smallest local batch size is 4

	// The estimate counts the 100 steps that follow the current epoch.
	assert.Equal(t, 100.0, progress.RemainingSeconds(1))
	assert.Equal(t, 50.0, progress.RemainingSeconds(2))
}

// TestAdaptiveBatchSize checks the batch size tuning and estimators used by the pollux policy.
func TestAdaptiveBatchSize(t *testing.T) {
	progress := newEstimator(t)
	progress.Adapt()
	assert.Equal(t, 1, progress.ScaleLimit())

	// After training on two GPUs, the job may scale to twice as many.
	progress.Place(0, []sim.GPU{0, 1}, 0)
	_, ended := progress.Advance(time.Minute)
	assert.False(t, ended)
	assert.Equal(t, 4, progress.ScaleLimit())

	assert.Greater(t, progress.Goodput(2), 1.1*progress.Goodput(1))
	assert.Less(t, progress.Next(time.Minute), 100*time.Second, "the job should finish sooner than with batch size 8")
}

// TestRead checks that errors name the file and the problem.
func TestRead(t *testing.T) {
	for _, test := range []struct{ file, text, want string }{
		{"validation-x.csv", "", "want a batch size"},
		{"validation-8.csv", "progress\n1\n", "no column iteration"},
		{"placements.csv", "placement,local_bsz,step_time,sync_time\n1,8,fast,0\n", "line 2"},
		{"scalability.csv", "", "no data rows"},
	} {
		_, err := measured.with(test.file, test.text).read(t, 1)
		assert.ErrorContains(t, err, test.file)
		assert.ErrorContains(t, err, test.want)
	}

	c, err := sim.Uniform(1, 1, sim.FlatNetwork(10))
	require.NoError(t, err)
	_, err = goodput.Read(t.TempDir(), c)
	assert.ErrorContains(t, err, "no model subdirectories")
}
