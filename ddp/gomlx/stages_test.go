package gomlx_test

import (
	"errors"
	"fmt"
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
type mixture func(parts) error

type counts struct{ Iterations, Batches int }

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

// runWithoutHook is runSteps in a loop that starts at the global step, and that writes no checkpoints.
func (p *program) runWithoutHook(steps int) error {
	p.LoopStep = int(p.Trainer.GlobalStep()) // as in a new loop
	return p.runSteps(steps)
}

// saveIfWrapped is save for a program that may run without Ringo.
func (p *program) saveIfWrapped() error {
	if p.ringo == nil {
		return nil
	}
	return p.save()
}

// inOrder calls the parts of a program until one of them fails.
func inOrder(parts ...func() error) error {
	for _, part := range parts {
		if err := part(); err != nil {
			return err
		}
	}
	return nil
}

// parts are the pieces from which the tests compose their programs.
type parts struct {
	*program
	counts *counts
}

// step starts an iteration, and takes one step.
func (p parts) step() error { return inOrder(p.next, p.nextBatch) }

func (p parts) run() error { return p.runInNewLoop(2) }

func (p parts) countIteration() error {
	p.counts.Iterations++
	return nil
}

func (p parts) countBatch() error {
	p.counts.Batches++
	return nil
}

// loop repeats body until it has counted three iterations.
func (p parts) loop(body ...func() error) error {
	for p.counts.Iterations < 3 {
		if err := inOrder(body...); err != nil {
			return err
		}
	}
	return nil
}

// loopByGlobalStep repeats body until the trainer has taken three steps.
func (p parts) loopByGlobalStep(body ...func() error) error {
	for p.Trainer.GlobalStep() < 3 {
		if err := inOrder(body...); err != nil {
			return err
		}
	}
	return nil
}

// stage is the run after a loop that has returned err.
func (p parts) stage(err error) error {
	if err != nil {
		return err
	}
	return inOrder(p.saveIfWrapped, func() error { return p.runInNewLoop(4) })
}

// launchIn runs m on two ranks, with a handler that keeps one checkpoint. It asks for a stop after the given step,
// unless that is 0. If m succeeds, launchIn compares its result with that of plain GoMLX.
func (m mixture) launchIn(t *testing.T, dir string, stopAfter int) (startedAt, endedAt int, err error) {
	t.Helper()
	o := options{optimizer: momentum, noMetrics: true}
	want := newProgram(plainBackend(), o)
	require.NoError(t, m(parts{want, new(counts)}))

	o.afterBatch = func(p *program) {
		if job := p.ringo.Job(); job.Step() == stopAfter {
			job.Stop()
		}
	}
	onRanks(t, 2, func(b *gomlx.Backend) {
		var declared counts
		p := newProgram(b, o)
		p.checkpoint = must(checkpoint.Build(p.Trainer.Store()).Dir(dir).Done())
		isFirst := b.Job().Rank() == 0
		own := b.Resume(p.checkpoint, &declared)

		start := b.Job().Step()
		if own == nil {
			own = m(parts{p, &declared})
		}
		if own == nil {
			assertVariables(t, want.variables(), p.variables(), recoveryTolerance)
		}
		if isFirst {
			startedAt, endedAt, err = start, b.Job().Step(), own
		}
	})
	return startedAt, endedAt, err
}

func TestStageAfterLoopResumesAtEveryStep(t *testing.T) {
	skipOnXLA(t)
	for name, test := range map[string]struct {
		program mixture
		stops   []int // the step at which the job stops, if it is asked to after step 1, 2 and so on
	}{
		"Save after the loop": {
			func(p parts) error { return p.stage(p.loop(p.step, p.countIteration)) },
			[]int{1, 2, 3, 4, 5, 6},
		},
		"run in each iteration": {
			func(p parts) error { return p.stage(p.loop(p.step, p.run, p.countIteration)) },
			[]int{3, 3, 3, 6, 6, 6, 9, 9, 9, 10, 11, 12},
		},
		"Save in each iteration": {
			func(p parts) error {
				loop := func() error { return p.loop(p.step, p.countIteration, p.saveIfWrapped) }
				return inOrder(loop, p.run)
			},
			[]int{1, 2, 3, 4},
		},
		"loop by the global step": {
			func(p parts) error { return p.stage(p.loopByGlobalStep(p.step)) },
			[]int{1, 2, 3, 4, 5, 6},
		},
	} {
		for i, want := range test.stops {
			t.Run(fmt.Sprint(name, "/stop after step ", i+1), func(t *testing.T) {
				dir := t.TempDir()
				_, stoppedAt, err := test.program.launchIn(t, dir, i+1)
				require.ErrorIs(t, err, ddp.ErrStopped)
				assert.Equal(t, want, stoppedAt)

				startedAt, _, err := test.program.launchIn(t, dir, 0)
				require.NoError(t, err)
				assert.Equal(t, stoppedAt, startedAt)
			})
		}
	}
}

func TestFinishedStageTakesNoStep(t *testing.T) {
	skipOnXLA(t)
	m := mixture(func(p parts) error { return p.stage(p.loopByGlobalStep(p.step)) })

	dir := t.TempDir()
	for _, want := range []int{0, 7} {
		startedAt, endedAt, err := m.launchIn(t, dir, 0)
		require.NoError(t, err)
		assert.Equal(t, want, startedAt)
		assert.Equal(t, 7, endedAt)
	}
}

// assertNamesRemedies checks the error about a run that is neither a part of an iteration nor after the last one.
func assertNamesRemedies(t *testing.T, err error) {
	t.Helper()
	assert.ErrorContains(t, err, "change counters only at the end of the loop's body")
	assert.ErrorContains(t, err, "call Backend.Save between the loop and the run")
}

// Each program fails before the first step of its first ambiguous run, and so does a restart.
func TestAmbiguousRun(t *testing.T) {
	skipOnXLA(t)
	for name, test := range map[string]struct {
		program  mixture
		failedAt int
	}{
		"after the count":       {func(p parts) error { return p.loop(p.step, p.countIteration, p.run) }, 1},
		"after another counter": {func(p parts) error { return p.loop(p.step, p.countBatch, p.run, p.countIteration) }, 1},
		"above Next":            {func(p parts) error { return p.loop(p.run, p.step, p.countIteration) }, 3},
		"stage without Save": {func(p parts) error {
			return inOrder(func() error { return p.loop(p.step, p.countIteration) }, p.run)
		}, 3},
		"stage after a loop by the global step": {func(p parts) error {
			return inOrder(func() error { return p.loopByGlobalStep(p.step) }, p.run)
		}, 3},
		"Save before the step": {func(p parts) error {
			return p.loop(p.next, p.saveIfWrapped, p.nextBatch, p.countIteration, p.run)
		}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			for range 2 {
				_, endedAt, err := test.program.launchIn(t, dir, 0)
				require.ErrorIs(t, err, allreduce.ErrInvalid)
				assertNamesRemedies(t, err)
				assert.Equal(t, test.failedAt, endedAt)
			}
		})
	}
}

// These programs call Save as if their loop were over, and then start a run within its body. A restart from that Save
// would skip the run or repeat the step before it, so no launch may succeed, however the first one has ended.
func TestSaveBeforeRunInTheBody(t *testing.T) {
	skipOnXLA(t)
	bodies := map[string]func(p parts, run func() error) error{
		"counted before": func(p parts, run func() error) error {
			return p.loop(p.step, p.countIteration, p.saveIfWrapped, run)
		},
		"counted afterward": func(p parts, run func() error) error {
			return p.loop(p.step, p.countBatch, p.saveIfWrapped, run, p.countIteration)
		},
	}

	errCrash := errors.New("crash")
	for name, body := range bodies {
		plain := mixture(func(p parts) error { return body(p, func() error { return p.runWithoutHook(2) }) })
		crashing := mixture(func(p parts) error {
			return body(p, func() error {
				if err := p.runWithoutHook(2); err != nil || p.ringo == nil {
					return err
				}
				p.ringo.Job().Abort(errCrash)
				return errCrash
			})
		})
		// The loop's step is not the global step, and that obstacle defers all checkpoints within the run.
		deferring := mixture(func(p parts) error { return body(p, func() error { return p.runSteps(2) }) })

		for ending, first := range map[string]struct {
			program      mixture
			stopAfter    int
			err, nextErr error
		}{
			"no fault": {plain, 0, allreduce.ErrInvalid, allreduce.ErrMismatch},
			"obstacle": {deferring, 0, allreduce.ErrInvalid, allreduce.ErrMismatch},
			"stop":     {plain, 2, ddp.ErrStopped, allreduce.ErrInvalid},
			"crash":    {crashing, 0, errCrash, allreduce.ErrInvalid},
		} {
			t.Run(name+"/"+ending, func(t *testing.T) {
				dir := t.TempDir()
				_, endedAt, err := first.program.launchIn(t, dir, first.stopAfter)
				require.ErrorIs(t, err, first.err)
				assert.LessOrEqual(t, endedAt, 3, "the end of the first run")

				for range 2 {
					_, _, err = plain.launchIn(t, dir, 0)
					require.ErrorIs(t, err, first.nextErr)
					assertNamesRemedies(t, err)
				}
			})
		}
	}
}

// A program without checkpoints ends its loop with Save too. So does one whose Save waits for an update.
func TestSaveThatWritesNothingEndsTheLoop(t *testing.T) {
	skipOnXLA(t)
	for name, o := range map[string]options{
		"no handler":   {},
		"accumulating": {checkpoint: t.TempDir(), accumulate: 2},
	} {
		_, err := launch(t, func(b *gomlx.Backend) error {
			var declared counts
			p := parts{must(resumeProgram(b, o, &declared)), &declared}
			require.NoError(t, p.stage(p.loop(p.step, p.countIteration)), name)
			return p.next()
		})
		assert.ErrorIs(t, err, allreduce.ErrInvalid, name)
		assertNamesRemedies(t, err)
	}
}
