package gomlx_test

import (
	"errors"
	"testing"

	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

// nextBatch trains on the batch that reference has at the trainer's global step.
func (p *program) nextBatch() error { return p.trainStep(span(4*int(p.Trainer.GlobalStep()), 4)) }

// iterate calls Next and then body, until declared has counted n iterations.
func (p *program) iterate(declared *tally, n int, body func() error) error {
	for ; declared.Runs < n; declared.Runs++ {
		if err := p.next(); err != nil {
			return err
		}
		if err := body(); err != nil {
			return err
		}
	}
	return nil
}

// stopAndResume asks for a stop after stopAt steps, and launches the program again. It checks that the result is that
// of the program without Ringo, and returns the step at which the job has stopped.
func stopAndResume(t *testing.T, o options, run func(*program, *tally) error, declaresTally bool) (stoppedAt int) {
	t.Helper()
	want := newProgram(plainBackend(), o)
	require.NoError(t, run(want, new(tally)))

	o.checkpoint = t.TempDir()
	start := func(b *gomlx.Backend, o options) (*program, error) {
		var declared tally
		var values []any
		if declaresTally {
			values = append(values, &declared)
		}
		p := must(resumeProgram(b, o, values...))
		return p, run(p, &declared)
	}

	interrupted := o
	interrupted.afterBatch = stopping
	mustLaunch(t, func(b *gomlx.Backend) error {
		_, err := start(b, interrupted)
		assert.ErrorIs(t, err, ddp.ErrStopped)
		stoppedAt = b.Job().Step()
		return nil
	})

	onRanks(t, 2, func(b *gomlx.Backend) {
		p, err := start(b, o)
		require.NoError(t, err)
		assertVariables(t, want.variables(), p.variables(), recoveryTolerance)
	})
	return stoppedAt
}

func TestStopWaitsForNext(t *testing.T) {
	skipOnXLA(t)
	const stepsPerIteration = maxDeferral + 4
	stoppedAt := stopAndResume(t, options{optimizer: momentum}, func(p *program, declared *tally) error {
		return p.iterate(declared, 2, func() (err error) {
			for i := 0; i < stepsPerIteration && err == nil; i++ {
				err = p.trainStep(span(declared.Runs, 4))
			}
			return err
		})
	}, true)
	assert.Equal(t, stepsPerIteration, stoppedAt)
}

// maxDeferral is the number of steps after which the job gives up waiting for a run that can be resumed.
const maxDeferral = 16

func TestRunWithinAnIteration(t *testing.T) {
	skipOnXLA(t)
	stoppedAt := stopAndResume(t, options{optimizer: momentum}, func(p *program, declared *tally) error {
		return p.iterate(declared, 2, func() error { return errors.Join(p.runSteps(maxDeferral+1), p.nextBatch()) })
	}, true)
	assert.Equal(t, maxDeferral+2, stoppedAt)
}

// The first trainer updates its weights after every third batch. The second one updates them after each batch.
func TestNextWaitsForAllUpdates(t *testing.T) {
	skipOnXLA(t)
	for name, test := range map[string]struct {
		firstUntil  int // the first trainer has one batch in each iteration before this one
		secondSteps int // in each iteration
		stoppedAt   int // in iterations
	}{
		"trainers take turns":    {forever, 1, 3},
		"long iterations":        {forever, maxDeferral, 3},
		"first trainer is ended": {1, maxDeferral, 2},
	} {
		mustLaunch(t, func(b *gomlx.Backend) error {
			var declared tally
			first := must(resumeProgram(b, options{accumulate: 3}, &declared))
			second := newProgramIn(b, first.Trainer.Store(), options{})

			err := first.iterate(&declared, forever, func() (err error) {
				b.Job().Stop()
				if declared.Runs < test.firstUntil {
					err = first.nextBatch()
				}
				for range test.secondSteps {
					err = errors.Join(err, second.nextBatch())
				}
				return err
			})
			assert.ErrorIs(t, err, ddp.ErrStopped, name)
			assert.Equal(t, test.stoppedAt, declared.Runs, name)
			return nil
		})
	}
}

func TestIterationWithoutSteps(t *testing.T) {
	skipOnXLA(t)
	onRanks(t, 2, func(b *gomlx.Backend) {
		must(resumeProgram(b, options{}))
		require.NoError(t, b.Next())
		b.Job().Stop()
		assert.ErrorIs(t, b.Next(), ddp.ErrStopped)
	})
}

func TestMisuseOfNext(t *testing.T) {
	skipOnXLA(t)
	for name, test := range map[string]struct {
		message string
		misuse  func(*program, *tally) error
	}{
		"no Next": {"call Backend.Next", func(p *program, _ *tally) error { return p.nextBatch() }},
		"no Next after a run": {"call Backend.Next", func(p *program, declared *tally) error {
			must(0, errors.Join(p.iterate(declared, 1, p.nextBatch), p.save(), p.runSteps(1)))
			return p.nextBatch()
		}},
		"in a hook": {"a hook has called it", func(p *program, _ *tally) error {
			p.OnStep("next", 0, func(*train.Loop, []*tensors.Tensor) error { return p.next() })
			return p.runSteps(1)
		}},
		"counter after Save": {"has changed a declared value between Save", func(p *program, declared *tally) error {
			return p.iterate(declared, 2, func() error { return errors.Join(p.nextBatch(), p.save()) })
		}},
	} {
		_, err := launch(t, func(b *gomlx.Backend) error {
			var declared tally
			return test.misuse(must(resumeProgram(b, options{checkpoint: t.TempDir()}, &declared)), &declared)
		})
		assert.ErrorIs(t, err, allreduce.ErrInvalid, name)
		assert.ErrorContains(t, err, test.message, name)
	}
}

// A restart would repeat the first step, so it must fail too.
func TestSaveWithinAnIteration(t *testing.T) {
	skipOnXLA(t)
	const message = "has called Save within an iteration"
	dir := t.TempDir()
	_, err := launch(t, func(b *gomlx.Backend) error {
		p := must(resumeProgram(b, options{checkpoint: dir}, new(tally)))
		must(0, errors.Join(p.next(), p.nextBatch(), p.save()))
		return p.nextBatch()
	})
	assert.ErrorIs(t, err, allreduce.ErrInvalid)
	assert.ErrorContains(t, err, message)

	assert.ErrorContains(t, refusal(t, dir, runningAllSteps(options{})), message)
}

func halve(p *program) {
	if v := p.Trainer.Store().GetVariable(biasesPath); v != nil {
		must(0, tensors.MutableFlatData(v.MustValue(), func(flat []float64) { flat[0] /= 2 }))
	}
}

func countInParam(p *program) {
	store := p.Trainer.Store()
	changes, _ := store.GetParam("/changes")
	text, _ := changes.(string)
	store.SetParam("/changes", text+"x")
}

// A restart from the checkpoint would get past the mistake, so it must fail too.
func TestChangeBetweenSaveAndNext(t *testing.T) {
	skipOnXLA(t)
	for message, change := range map[string]func(*program, *tally){
		"variable " + biasesPath + " of store 1 between Save and Next": func(p *program, _ *tally) { halve(p) },
		"hyperparameter /changes of store 1 between Save and Next":     func(p *program, _ *tally) { countInParam(p) },
		"a declared value between Save":                                func(_ *program, declared *tally) { declared.Runs++ },
	} {
		dir := t.TempDir()
		onRanks(t, 2, func(b *gomlx.Backend) {
			var declared tally
			p := must(resumeProgram(b, options{checkpoint: dir}, &declared))
			must(0, errors.Join(p.iterate(&declared, 1, p.nextBatch), p.save()))

			change(p, &declared)
			err := p.next()
			assert.ErrorIs(t, err, allreduce.ErrInvalid)
			assert.ErrorContains(t, err, message)
		})
		assert.ErrorContains(t, refusal(t, dir, runningAllSteps(options{})), message)
	}
}

// The first launch ends just after a Save at the top of an iteration. The second one repeats the change before that Save.
func TestChangeBetweenNextAndSave(t *testing.T) {
	skipOnXLA(t)
	dir := t.TempDir()
	upToSave := func(b *gomlx.Backend) *program {
		var declared tally
		p := must(resumeProgram(b, options{checkpoint: dir}, &declared))
		must(0, errors.Join(p.iterate(&declared, 1, p.nextBatch), p.next()))
		halve(p)
		must(0, p.save())
		return p
	}

	mustLaunch(t, func(b *gomlx.Backend) error {
		upToSave(b)
		return nil
	})
	_, err := launch(t, func(b *gomlx.Backend) error { return upToSave(b).nextBatch() })
	assert.ErrorIs(t, err, allreduce.ErrInvalid)
	assert.ErrorContains(t, err, "has called Save within an iteration")
}

// The program changes its store where that is allowed, and gives up in the third of four iterations.
func TestChangeAfterSave(t *testing.T) {
	skipOnXLA(t)
	nothing := func(*program) {}
	halveAndStep := func(p *program) error {
		must(0, p.next())
		halve(p)
		return p.trainStep(span(0, 4))
	}
	run := func(p *program) error { return p.runSteps(2) }

	for name, test := range map[string]struct {
		top    func(*program)
		train  func(*program) error
		bottom func(*program)
	}{
		"after Next":            {nothing, halveAndStep, nothing},
		"after Save, with runs": {nothing, run, halve},
		"before a run":          {halve, run, nothing},
		"hyperparameter":        {nothing, run, countInParam},
	} {
		// finish returns the variables and the hyperparameter after launches that end in the given iterations.
		finish := func(ends ...int) (variables map[string][]float64, changes any) {
			dir := t.TempDir()
			for _, end := range ends {
				onRanks(t, 2, func(b *gomlx.Backend) {
					var declared tally
					p := must(resumeProgram(b, options{checkpoint: dir, optimizer: sgd}, &declared))
					for declared.Runs < 4 {
						test.top(p)
						must(0, test.train(p))
						if declared.Runs == end {
							return
						}
						declared.Runs++
						must(0, p.save())
						test.bottom(p)
					}

					if b.Job().IsLeader() {
						variables = p.variables()
						changes, _ = p.Trainer.Store().GetParam("/changes")
					}
				})
			}
			return variables, changes
		}

		t.Run(name, func(t *testing.T) {
			want, wantChanges := finish(forever)
			got, gotChanges := finish(2, forever)
			assertVariables(t, want, got, recoveryTolerance)
			assert.Equal(t, wantChanges, gotChanges)
		})
	}
}

func TestUnchangedStoreIsSavedOnce(t *testing.T) {
	skipOnXLA(t)
	mustLaunch(t, func(b *gomlx.Backend) error {
		var declared tally
		p := must(resumeProgram(b, options{checkpoint: t.TempDir()}, &declared))
		for declared.Runs < 2 {
			must(0, p.runSteps(1+declared.Runs))
			assert.Len(t, must(p.checkpoint.ListCheckpoints()), declared.Runs)

			declared.Runs++
			must(0, p.save())
			must(p.Trainer.Eval(b.ShardEval(p.Trainer, samples{batch: 4, end: 4})))
		}
		return nil
	})
}

func TestSaveJustAfterNext(t *testing.T) {
	skipOnXLA(t)
	dir := t.TempDir()
	for iterations := 2; iterations <= 3; iterations++ {
		mustLaunch(t, func(b *gomlx.Backend) error {
			var declared tally
			p := must(resumeProgram(b, options{checkpoint: dir}, &declared))
			err := p.iterate(&declared, iterations, func() error { return errors.Join(p.save(), p.nextBatch()) })
			assertVariables(t, reference(options{}, 4, iterations).variables(), p.variables(), tolerance)
			return err
		})
	}
}

// The program gives up in its second iteration, and Close serves a request from that iteration.
func TestCloseWithinAnIteration(t *testing.T) {
	skipOnXLA(t)
	dir := t.TempDir()
	var declared tally
	mustLaunch(t, func(b *gomlx.Backend) error {
		p := must(resumeProgram(b, options{checkpoint: dir}, &declared))
		must(0, errors.Join(p.iterate(&declared, 1, p.nextBatch), p.save()))
		return errors.Join(p.next(), p.nextBatch(), p.requestSave())
	})

	mustLaunch(t, func(b *gomlx.Backend) error {
		p := must(resumeProgram(b, options{checkpoint: dir}, &declared))
		assert.Equal(t, 1, declared.Runs)
		assert.EqualValues(t, 1, p.Trainer.GlobalStep())
		return nil
	})
}

// The first launch ends after one of the three batches of an update, so Close serves its last Save.
func TestCloseWhileGradientsAccumulate(t *testing.T) {
	skipOnXLA(t)
	o := options{optimizer: momentum, accumulate: 3}
	want := reference(o, 4, 9)

	o.checkpoint = t.TempDir()
	var p *program
	for _, iterations := range []int{4, 9} {
		mustLaunch(t, func(b *gomlx.Backend) error {
			var declared tally
			p = must(resumeProgram(b, o, &declared))
			for declared.Runs < iterations {
				must(0, p.iteration(span(4*declared.Runs, 4)))
				declared.Runs++
				must(0, p.save())
			}
			return nil
		})
	}
	assertVariables(t, want.variables(), p.variables(), recoveryTolerance)
}
