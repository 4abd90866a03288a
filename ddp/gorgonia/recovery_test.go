package gorgonia_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	gg "gorgonia.org/gorgonia"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gorgonia"
	"github.com/ringo-ccl/ringo/observe"
)

// The example is interrupted in the second of its epochs, which have 13 steps.
const (
	recoveryEpochs = 2
	interruptAt    = 17
)

// A hookedMachine calls a function before each run.
type hookedMachine struct {
	gg.VM
	before func()
}

func (m hookedMachine) RunAll() error {
	m.before()
	return m.VM.RunAll()
}

type observer func(observe.Event)

func (o observer) Observe(_ context.Context, e observe.Event) { o(e) }
func (o observer) WantsSpans() bool                           { return false }

// An exampleRank is one rank of the example.
type exampleRank struct {
	dir       string
	initial   float64        // of both weights; NaN on a rank that must get them from elsewhere
	interrupt func(*ddp.Job) // if not nil, it is called in step interruptAt
}

func (r exampleRank) run(ctx context.Context, group allreduce.Config) (weights []float64, err error) {
	machines.Lock()
	m, err := newLine(group.WorldSize)
	machines.Unlock()
	if err != nil {
		return nil, err
	}
	defer m.machine.Close()
	copy(m.weights[0].Value().Data().([]float64), []float64{r.initial, r.initial})

	job, err := ddp.Join(ctx, ddp.Config{Group: group, NoSignals: true})
	if err != nil {
		return nil, err
	}
	defer job.Close()

	m.machine = hookedMachine{serialMachine{m.machine}, func() {
		if r.interrupt != nil && job.Step() == interruptAt {
			r.interrupt(job)
		}
	}}
	err = train(ctx, job, r.dir, m, recoveryEpochs)
	return m.weights[0].Value().Data().([]float64), err
}

func TestExampleRecovers(t *testing.T) {
	var want []float64
	newCluster(t).Run(1, func(ctx context.Context, group allreduce.Config) (err error) {
		want, err = exampleRank{dir: t.TempDir()}.run(ctx, group)
		return err
	})
	completing := func(t *testing.T, r exampleRank) rankFunc {
		return func(ctx context.Context, group allreduce.Config) error {
			weights, err := r.run(ctx, group)
			if err == nil {
				assert.InDeltaSlice(t, want, weights, 1e-12)
			}
			return err
		}
	}

	t.Run("replaced rank", func(t *testing.T) {
		cluster := allreducetest.NewCluster(t, allreducetest.InProcess(), allreducetest.Timeout(time.Minute),
			allreducetest.FailRank(0, lastOperationOfNext(t)), allreducetest.Configure(func(c *allreduce.Config) { c.MinSize = 3 }))
		dir := t.TempDir()
		replace := sync.OnceFunc(func() { cluster.Start(0, 3, completing(t, exampleRank{dir: dir, initial: math.NaN()})) })

		cluster.Run(3, func(ctx context.Context, group allreduce.Config) error {
			group.Observer = observe.Multi(group.Observer, observer(func(e observe.Event) {
				if e.Kind == observe.GroupAborted {
					replace()
				}
			}))
			return completing(t, exampleRank{dir: dir})(ctx, group)
		})
	})

	// The operations are those of the end of one Next, a whole step, and the start of the following one.
	last := lastOperationOfNext(t)
	for operation := last; operation <= last+6; operation++ {
		t.Run(fmt.Sprint("crash in operation ", operation), func(t *testing.T) {
			cluster := allreducetest.NewCluster(t, allreducetest.InProcess(), allreducetest.Timeout(time.Minute),
				allreducetest.FailRank(0, operation))
			cluster.Run(3, completing(t, exampleRank{dir: t.TempDir()}))
		})
	}

	t.Run("all ranks killed", func(t *testing.T) {
		dir := t.TempDir()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		newCluster(t).Run(3, func(_ context.Context, group allreduce.Config) error {
			_, err := exampleRank{dir: dir, interrupt: func(*ddp.Job) { cancel() }}.run(ctx, group)
			assert.ErrorIs(t, err, context.Canceled)
			return nil
		})
		newCluster(t).Run(3, completing(t, exampleRank{dir: dir, initial: math.NaN()}))
	})

	t.Run("stop and second launch", func(t *testing.T) {
		dir := t.TempDir()
		newCluster(t).Run(3, func(ctx context.Context, group allreduce.Config) error {
			_, err := exampleRank{dir: dir, interrupt: (*ddp.Job).Stop}.run(ctx, group)
			assert.ErrorIs(t, err, ddp.ErrStopped)
			return nil
		})

		// The third launch comes after the last step.
		repeats := func(*ddp.Job) { t.Error("the step before the stop is repeated") }
		for _, ranks := range []int{2, 4} {
			newCluster(t).Run(ranks, completing(t, exampleRank{dir: dir, initial: math.NaN(), interrupt: repeats}))
		}
	})
}

// lastOperationOfNext returns the number of operations that rank 0 of 3 has started before it computes the
// step interruptAt.
func lastOperationOfNext(t *testing.T) (last int) {
	dir := t.TempDir()
	newCluster(t).Run(3, func(ctx context.Context, group allreduce.Config) error {
		r := exampleRank{dir: dir}
		if group.Rank == 0 {
			var operations atomic.Int64
			r.interrupt = func(*ddp.Job) { last = int(operations.Load()) }
			group.Observer = observe.Multi(group.Observer, observer(func(e observe.Event) {
				if e.Kind == observe.OperationStarted {
					operations.Add(1)
				}
			}))
		}
		_, err := r.run(ctx, group)
		return err
	})
	return last
}

// Rank 2 fails instead of taking its first step. The others read the job's step and use a sampler, which says nothing
// about whether their loop will repeat the step.
func TestStepWithoutUpdate(t *testing.T) {
	for _, repeats := range []bool{false, true} {
		newCluster(t).Run(3, inJob(func(job *ddp.Job) {
			sampler, err := ddp.NewSampler(100, 6, 1)
			require.NoError(t, err)
			n := newNetwork(t, 0, 2, 0)
			before := n.values()
			solver, err := gorgonia.NewSolver[float64](t.Context(), job, gg.NewVanillaSolver(), n.weights)
			require.NoError(t, err)

			fails := job.Rank() == 2
			require.NoError(t, job.Do(t.Context(), func(*allreduce.Group) error { return nil }))
			if fails {
				job.Abort(errors.New("injected failure"))
				assert.NoError(t, solver.Close())
				return
			}

			step := func() error {
				assert.Zero(t, job.Step())
				solver.Samples = len(sampler.Shard(job))
				return n.train(solver, 1)
			}
			assert.ErrorIs(t, step(), ddp.ErrRepeat)
			assert.Equal(t, before, n.values())
			if !repeats {
				assert.ErrorIs(t, solver.Close(), allreduce.ErrInvalid)
				return
			}

			assert.NoError(t, step())
			assert.NotEqual(t, before, n.values())
			assert.NoError(t, solver.Close())
		}))
	}
}

// A restart would skip the change if it were at the end of the loop's body.
func TestChangeAfterCheckpoint(t *testing.T) {
	dir := t.TempDir()
	for range 2 { // the second launch must not get any further
		newCluster(t).Run(2, inJob(func(job *ddp.Job) {
			n := newNetwork(t, 0, 2, 0)
			solver, err := gorgonia.ResumeSolver[float64](t.Context(), job, dir, nil, gg.NewVanillaSolver(), n.weights)
			require.NoError(t, err)
			defer solver.Close()
			assert.Zero(t, job.Step())

			require.NoError(t, errors.Join(n.train(solver, 1), solver.Checkpoint()))
			n.weights[0].Value().Data().([]float64)[0]++
			err = n.train(solver, 1)
			assert.ErrorIs(t, err, allreduce.ErrInvalid)
			assert.ErrorContains(t, err, "in the Step method of the inner solver")
		}))
	}
}

func TestAdamResumes(t *testing.T) {
	want := newNetwork(t, 0, batchSize, 0)
	require.NoError(t, want.train(gorgonia.NewAdam[float64](want.weights, 0.01), 10))

	dir := t.TempDir()
	for launch, ranks := range []int{3, 2} {
		newCluster(t).Run(ranks, inJob(func(job *ddp.Job) {
			first, end := job.Shard(batchSize)
			n := newNetwork(t, first, end, launch)
			solver, err := gorgonia.ResumeSolver[float64](t.Context(), job, dir, nil, gorgonia.NewAdam[float64](n.weights, 0.01), n.weights)
			require.NoError(t, err)
			defer solver.Close()

			solver.Samples = end - first
			require.NoError(t, n.train(solver, 5))
			require.NoError(t, solver.Checkpoint())
			if launch == 1 {
				assert.Equal(t, 10, job.Step())
				assert.InDeltaSlice(t, want.values(), n.values(), 1e-9)
			}
		}))
	}
}

func TestResumeWithAnotherSampler(t *testing.T) {
	dir := t.TempDir()
	launch := func(batchSize int) (err error) {
		newCluster(t).Run(1, inJob(func(job *ddp.Job) {
			sampler, samplerErr := ddp.NewSampler(100, batchSize, 1)
			require.NoError(t, samplerErr)

			var solver *gorgonia.Solver[float64]
			weights := newNetwork(t, 0, 2, 0).weights
			solver, err = gorgonia.ResumeSolver[float64](t.Context(), job, dir, sampler, gg.NewVanillaSolver(), weights)
			if err == nil {
				err = errors.Join(solver.Checkpoint(), solver.Close())
			}
		}))
		return err
	}

	require.NoError(t, launch(8))
	assert.Regexp(t, "batches of 8 .* batches of 16 ", launch(16))
	assert.NoError(t, launch(8))
}

func TestPrivateStateDoesNotResume(t *testing.T) {
	newCluster(t).Run(1, inJob(func(job *ddp.Job) {
		weights := newNetwork(t, 0, 2, 0).weights
		_, err := gorgonia.ResumeSolver[float64](t.Context(), job, t.TempDir(), nil, gg.NewAdamSolver(), weights)
		assert.ErrorIs(t, err, allreduce.ErrNotSupported)
		assert.ErrorContains(t, err, "a checkpoint cannot hold the private state of *gorgonia.AdamSolver; use NewAdam")

		solver, err := gorgonia.NewSolver[float64](t.Context(), job, gg.NewAdamSolver(), weights)
		require.NoError(t, err)
		defer solver.Close()
		assert.ErrorIs(t, solver.Checkpoint(), allreduce.ErrInvalid)
	}))
}
