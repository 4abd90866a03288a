package gomlx_test

import (
	"errors"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

// A mixture is a program with a loop over TrainStep and with runs.
type mixture func(*program, *counts) error

type counts struct{ Iterations, Batches int }

const longRun = maxDeferral + 2

// runInNewLoop is runSteps in a loop that starts at the global step, and whose hook saves in every step.
func (p *program) runInNewLoop(steps int) error {
	p.Loop = train.NewLoop(p.Trainer)
	p.afterStep(func() {
		if p.ringo != nil {
			must(0, p.requestSave())
		}
		p.afterBatch(p)
	})
	return p.runSteps(steps)
}

// countThenRun has three iterations that end with a run. If stage is not 0, a run with that many steps follows them.
func countThenRun(steps, stage int) mixture {
	return func(p *program, c *counts) error {
		for c.Iterations < 3 {
			if err := p.iteration(span(c.Iterations, 4)); err != nil {
				return err
			}
			c.Iterations++
			if err := p.runInNewLoop(steps); err != nil {
				return err
			}
		}

		if stage == 0 {
			return nil
		}
		return p.runInNewLoop(stage)
	}
}

// launchIn runs m on two ranks, with a handler that keeps one checkpoint. It asks for a stop after the given step,
// unless that is 0. If m succeeds, launchIn compares its result with that of plain GoMLX.
func (m mixture) launchIn(t *testing.T, dir string, stopAfter int) (startedAt, endedAt int, err error) {
	t.Helper()
	o := options{optimizer: momentum, noMetrics: true}
	want := newProgram(plainBackend(), o)
	require.NoError(t, m(want, new(counts)))

	o.afterBatch = func(p *program) {
		if job := p.ringo.Job(); job.Step() == stopAfter {
			job.Stop()
		}
	}
	onRanks(t, 2, func(b *gomlx.Backend) {
		var declared counts
		p := newProgram(b, o)
		p.checkpoint = must(checkpoint.Build(p.Trainer.Store()).Dir(dir).Done())
		require.NoError(t, b.Resume(p.checkpoint, &declared))

		isFirst, start := b.Job().Rank() == 0, b.Job().Step()
		own := m(p, &declared)
		if own == nil {
			assertVariables(t, want.variables(), p.variables(), recoveryTolerance)
		}
		if isFirst {
			startedAt, endedAt, err = start, b.Job().Step(), own
		}
	})
	return startedAt, endedAt, err
}

func TestStopAroundTrailingRuns(t *testing.T) {
	skipOnXLA(t)
	runThenNext := func(p *program, c *counts) error {
		for ; c.Iterations < 3; c.Iterations++ {
			if err := p.runInNewLoop(3); err != nil {
				return err
			}
			if err := p.iteration(span(c.Iterations, 4)); err != nil {
				return err
			}
		}
		return nil
	}

	// No counter tells the run from the Next that follows it, so the job must not stop in that Next.
	threeStages := func(p *program, c *counts) error {
		for ; c.Iterations < 1; c.Iterations++ {
			if err := p.iteration(span(0, 4)); err != nil {
				return err
			}
		}
		if c.Batches == 0 {
			if err := p.runInNewLoop(maxDeferral); err != nil {
				return err
			}
		}
		for ; c.Batches < 2; c.Batches++ {
			if err := p.iteration(span(c.Batches, 4)); err != nil {
				return err
			}
		}
		return nil
	}

	for name, test := range map[string]struct {
		program              mixture
		stopAfter, stoppedAt int
	}{
		"first iteration":        {countThenRun(3, 0), 2, 4},
		"second long run":        {countThenRun(longRun, 0), 2*longRun + 1, 2 * (1 + longRun)},
		"last iteration":         {countThenRun(3, longRun), 10, 9 + maxDeferral},
		"stage after the loop":   {countThenRun(3, longRun), 28, 28},
		"run that precedes Next": {runThenNext, 5, 5},
		"run between two loops":  {threeStages, 2, 2 + maxDeferral},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			_, stoppedAt, err := test.program.launchIn(t, dir, test.stopAfter)
			require.ErrorIs(t, err, ddp.ErrStopped)
			assert.Equal(t, test.stoppedAt, stoppedAt)

			startedAt, _, err := test.program.launchIn(t, dir, 0)
			require.NoError(t, err)
			assert.Equal(t, stoppedAt, startedAt)
		})
	}
}

// The first long run looks like a new stage, so the job stops within it.
func TestUnreachableRunIsSetAside(t *testing.T) {
	skipOnXLA(t)
	for _, firstStop := range []int{0, 1} {
		t.Run(fmt.Sprint("earlier checkpoint at step ", firstStop), func(t *testing.T) {
			m := mixture(func(p *program, c *counts) error {
				for c.Iterations < 3 {
					if err := p.iteration(span(c.Iterations, 4)); err != nil {
						return err
					}
					c.Iterations++
					if c.Iterations != 2 {
						continue
					}
					if err := p.runInNewLoop(longRun); err != nil {
						return err
					}
				}
				return nil
			})

			dir := t.TempDir()
			if firstStop > 0 {
				_, _, err := m.launchIn(t, dir, firstStop)
				require.ErrorIs(t, err, ddp.ErrStopped)
			}
			_, _, err := m.launchIn(t, dir, 1+longRun)
			require.ErrorIs(t, err, ddp.ErrStopped)

			_, _, err = m.launchIn(t, dir, 0)
			require.ErrorIs(t, err, allreduce.ErrMismatch)
			assert.ErrorContains(t, err, "launch again")
			assert.Len(t, filesIn(filepath.Join(dir, "unreachable")), 2)

			startedAt, _, err := m.launchIn(t, dir, 0)
			require.NoError(t, err)
			assert.Equal(t, firstStop, startedAt)
		})
	}
}

// A restart from the program's Save would skip the run, so no launch may succeed.
func TestSaveBeforeTrailingRun(t *testing.T) {
	skipOnXLA(t)
	m := mixture(func(p *program, c *counts) error {
		for c.Iterations < 2 {
			if err := p.iteration(span(c.Iterations, 4)); err != nil {
				return err
			}
			c.Iterations++
			if p.ringo != nil {
				must(0, p.save())
			}
			p.LoopStep = int(p.Trainer.GlobalStep()) // as in a new loop
			if err := p.runSteps(3); err != nil {
				return err
			}
		}
		return nil
	})

	_, _, err := m.launchIn(t, t.TempDir(), 0)
	assert.ErrorContains(t, err, "has called Save within an iteration")

	dir := t.TempDir()
	_, _, err = m.launchIn(t, dir, 2)
	require.ErrorIs(t, err, ddp.ErrStopped)
	for range 2 {
		_, _, err = m.launchIn(t, dir, 0)
		assert.ErrorIs(t, err, allreduce.ErrMismatch)
	}
}

// The program counts its batches before the run, and the iteration after it. A checkpoint from the end of the run
// would repeat the iteration.
func TestCheckpointAtTheEndOfTrailingRun(t *testing.T) {
	skipOnXLA(t)
	errCrash := errors.New("crash")
	crashing := func(crashAt int) mixture {
		return func(p *program, c *counts) error {
			for ; c.Iterations < 3; c.Iterations++ {
				if err := p.iteration(span(c.Iterations, 4)); err != nil {
					return err
				}
				c.Batches++
				if err := p.runInNewLoop(2); err != nil {
					return err
				}
				if p.ringo != nil && c.Iterations == crashAt {
					p.ringo.Job().Abort(errCrash)
					return errCrash
				}
			}
			return nil
		}
	}

	dir := t.TempDir()
	_, _, err := crashing(1).launchIn(t, dir, 0)
	require.ErrorIs(t, err, errCrash)

	for _, want := range []int{3, 9} { // the second launch finds the checkpoint of Close
		startedAt, _, err := crashing(-1).launchIn(t, dir, 0)
		require.NoError(t, err)
		assert.Equal(t, want, startedAt)
	}
}

// The program returns an error between a run and the count of the iteration, and Close writes the checkpoint that a hook
// has requested. Resuming from that checkpoint would repeat the iteration.
func TestCloseBeforeTheCountIsSetAside(t *testing.T) {
	skipOnXLA(t)
	errEvaluation := errors.New("evaluation failed")
	failing := func(failAt int) mixture {
		return func(p *program, c *counts) error {
			for ; c.Iterations < 3; c.Iterations++ {
				if err := p.iteration(span(c.Iterations, 4)); err != nil {
					return err
				}
				c.Batches++
				if err := p.runInNewLoop(2); err != nil {
					return err
				}
				if p.ringo != nil && c.Iterations == failAt {
					return errEvaluation
				}
			}
			return nil
		}
	}

	dir := t.TempDir()
	_, _, err := failing(1).launchIn(t, dir, 0)
	require.ErrorIs(t, err, errEvaluation)

	_, _, err = failing(-1).launchIn(t, dir, 0)
	require.ErrorContains(t, err, "launch again")

	startedAt, _, err := failing(-1).launchIn(t, dir, 0)
	require.NoError(t, err)
	assert.Equal(t, 3, startedAt)
}

// runAndSave takes steps without a hook that saves, and then calls Save.
func (p *program) runAndSave(steps int) error {
	p.LoopStep = int(p.Trainer.GlobalStep()) // as in a new loop
	if err := p.runSteps(steps); err != nil || p.ringo == nil {
		return err
	}
	return p.save()
}

// The stage after the loop looks like the run at the end of the last iteration, after which the program has crashed.
func TestStageAfterEqualTrailingRun(t *testing.T) {
	skipOnXLA(t)
	errCrash := errors.New("crash")
	crashing := func(crashes bool) mixture {
		return func(p *program, c *counts) error {
			for c.Iterations < 2 {
				if err := p.iteration(span(c.Iterations, 4)); err != nil {
					return err
				}
				c.Iterations++
				if err := p.runAndSave(3); err != nil {
					return err
				}
			}

			if crashes && p.ringo != nil {
				return errCrash
			}
			p.LoopStep = int(p.Trainer.GlobalStep())
			return p.runSteps(3)
		}
	}

	dir := t.TempDir()
	_, _, err := crashing(true).launchIn(t, dir, 0)
	require.ErrorIs(t, err, errCrash)

	startedAt, endedAt, err := crashing(false).launchIn(t, dir, 0)
	require.NoError(t, err)
	assert.Equal(t, 8, startedAt)
	assert.Equal(t, 11, endedAt)
}

// The loop goes by the global step, and never changes the counters that the program has declared. The run after the loop
// is a stage of its own, so a second launch of the finished job takes no step.
func TestStageAfterLoopByGlobalStep(t *testing.T) {
	skipOnXLA(t)
	m := mixture(func(p *program, _ *counts) error {
		for p.Trainer.GlobalStep() < 2 {
			if err := errors.Join(p.next(), p.nextBatch()); err != nil {
				return err
			}
		}
		return p.runAndSave(3)
	})

	dir := t.TempDir()
	for range 2 {
		_, endedAt, err := m.launchIn(t, dir, 0)
		require.NoError(t, err)
		assert.Equal(t, 5, endedAt)
	}
}
