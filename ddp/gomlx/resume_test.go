package gomlx_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

// launch runs a job of one rank. It returns the errors of f and Close, and what the job has logged.
func launch(t *testing.T, f func(*gomlx.Backend) error) (log *jobLog, err error) {
	log = new(jobLog)
	newCluster(t, log.option()).Run(1, func(ctx context.Context, group allreduce.Config) error {
		b := must(gomlx.Join(ctx, plainBackend(), ddp.Config{Group: group}))
		err = errors.Join(f(b), b.Close())
		return nil
	})
	return log, err
}

func mustLaunch(t *testing.T, f func(*gomlx.Backend) error) *jobLog {
	t.Helper()
	log, err := launch(t, f)
	require.NoError(t, err)
	return log
}

func (p *program) runSteps(steps int) error {
	_, err := p.RunSteps(p.shard(samples{batch: 4}), steps)
	return err
}

func (p *program) runTo(step int) error {
	_, err := p.RunToGlobalStep(p.shard(samples{batch: 4}), step)
	return err
}

// A tally is a declared value.
type tally struct{ Runs int }

const stopAt, stepsInAll = 2, 4

// stopping is an afterBatch function.
func stopping(p *program) {
	if job := p.ringo.Job(); job.Step() == stopAt {
		job.Stop()
	}
}

// stoppedJob returns the directory of a job that has declared a tally, and that has stopped during allSteps.
func stoppedJob(t *testing.T, format checkpoint.BinFormat) string {
	dir := t.TempDir()
	_, err := launch(t, func(b *gomlx.Backend) error {
		store := newStore(b)
		must(0, b.Resume(must(checkpoint.Build(store).Dir(dir).WithCompression(format).Done()), new(tally)))
		return allSteps(newProgramIn(b, store, options{afterBatch: stopping}))
	})
	require.ErrorIs(t, err, ddp.ErrStopped)
	return dir
}

func allSteps(p *program) error { return p.runSteps(stepsInAll) }

func copyOf(t *testing.T, dir string) string {
	other := t.TempDir()
	require.NoError(t, os.CopyFS(other, os.DirFS(dir)))
	return other
}

func filesIn(dir string) map[string]string {
	files := map[string]string{}
	for _, entry := range must(os.ReadDir(dir)) {
		files[entry.Name()] = string(must(os.ReadFile(filepath.Join(dir, entry.Name()))))
	}
	return files
}

// A relaunch is a program that starts with the given store, and its handler for the directory of an earlier job.
type relaunch func(b *gomlx.Backend, store *model.Store, saved *checkpoint.Handler) error

// resuming returns the relaunch that declares a tally, and then calls run.
func resuming(o options, run func(*program, *tally) error) relaunch {
	return func(b *gomlx.Backend, store *model.Store, saved *checkpoint.Handler) error {
		var declared tally
		if err := b.Resume(saved, &declared); err != nil {
			return err
		}
		return run(newProgramIn(b, store, o), &declared)
	}
}

func runningAllSteps(o options) relaunch {
	return resuming(o, func(p *program, _ *tally) error { return allSteps(p) })
}

// refusal returns the error of a program that must leave dir alone, even though it saves afterward.
func refusal(t *testing.T, dir string, f relaunch) error {
	t.Helper()
	before := filesIn(dir)
	_, err := launch(t, func(b *gomlx.Backend) error {
		store := newStore(b)
		saved, err := checkpoint.Build(store).Dir(dir).Done()
		if err != nil {
			return err
		}

		err = f(b, store, saved)
		_ = b.SaveOnStepFn(saved)(nil, nil)
		_ = b.Save(saved)
		return err
	})

	require.Error(t, err)
	assert.True(t, assert.ObjectsAreEqual(before, filesIn(dir)), "the directory has changed after: %v", err)
	return err
}

func TestDamagedCheckpoints(t *testing.T) {
	skipOnXLA(t)
	flip := func(data []byte, i int) []byte {
		data[i] ^= 1
		return data
	}
	damages := map[string]func([]byte) []byte{
		"empty":          func([]byte) []byte { return nil },
		"half":           func(data []byte) []byte { return data[:len(data)/2] },
		"last byte lost": func(data []byte) []byte { return data[:len(data)-1] },
		"middle bit":     func(data []byte) []byte { return flip(data, len(data)/2) },
		"last bit":       func(data []byte) []byte { return flip(data, len(data)-1) },
	}

	for _, format := range []checkpoint.BinFormat{checkpoint.BinGZIP, checkpoint.BinUncompressed} {
		intact := stoppedJob(t, format)
		for file, data := range filesIn(intact) {
			for name, damage := range damages {
				t.Run(fmt.Sprint(format, filepath.Ext(file), "/", name), func(t *testing.T) {
					dir := copyOf(t, intact)
					require.NoError(t, os.WriteFile(filepath.Join(dir, file), damage([]byte(data)), 0o600))

					// GoMLX itself finds some damage, when the program builds the handler.
					err := refusal(t, dir, runningAllSteps(options{}))
					if _, loadErr := checkpoint.Load(model.NewStore()).Dir(dir).Done(); loadErr == nil {
						assert.ErrorIs(t, err, allreduce.ErrMismatch)
						assert.ErrorContains(t, err, dir+": it is damaged")
					}
				})
			}
		}
	}
}

func TestRenamedCheckpoint(t *testing.T) {
	skipOnXLA(t)
	dir := stoppedJob(t, checkpoint.BinGZIP)
	for file := range filesIn(dir) {
		require.NoError(t, os.Rename(filepath.Join(dir, file), filepath.Join(dir, "checkpoint-n0000001-copy"+filepath.Ext(file))))
	}
	assert.ErrorContains(t, refusal(t, dir, runningAllSteps(options{})), "has been renamed")
}

func TestIncompatibleCheckpoints(t *testing.T) {
	skipOnXLA(t)
	declaring := func(more ...any) relaunch {
		return func(b *gomlx.Backend, _ *model.Store, saved *checkpoint.Handler) error {
			return b.Resume(saved, more...)
		}
	}
	layers := func(first string, width int) options {
		return options{model: func(scope *model.Scope, _ any, inputs []*graph.Node) []*graph.Node {
			return []*graph.Node{dense(scope, "last", dense(scope, first, inputs[0], width), classes)}
		}}
	}

	intact := stoppedJob(t, checkpoint.BinGZIP)
	for name, test := range map[string]struct {
		message string
		program relaunch
	}{
		"fewer values":  {"has 1 values, but the program declares 0", declaring()},
		"more stores":   {"has 1 stores, but the program declares 2", declaring(new(tally), model.NewStore())},
		"type":          {"struct{Runs int} in the state, but a struct{Runs uint}", declaring(new(struct{ Runs uint }))},
		"field":         {"but a struct{Folds int} in the program", declaring(new(struct{ Folds int }))},
		"shape":         {"different shape", runningAllSteps(layers("first", features+1))},
		"renamed layer": {"the checkpoint lacks it", runningAllSteps(layers("renamed", features))},
		"other data": {"has other data now", resuming(options{}, func(p *program, _ *tally) error {
			_, err := p.RunSteps(p.shard(samples{batch: 4, first: 1}), stepsInAll)
			return err
		})},
		"other call":  {"first call is RunToGlobalStep", resuming(options{}, func(p *program, _ *tally) error { return p.runTo(stepsInAll) })},
		"other steps": {"it had 4 steps, and now has 9", resuming(options{}, func(p *program, _ *tally) error { return p.runSteps(9) })},
		"changed value": {"has changed field Runs of value 1", resuming(options{}, func(p *program, declared *tally) error {
			declared.Runs++
			return allSteps(p)
		})},
		"variable replaced on the way": {"in the program, but", resuming(options{}, func(p *program, _ *tally) error {
			must(0, p.Trainer.Store().DeleteVariable(biasesPath))
			p.Trainer.Store().VariableWithValue(biasesPath, []float64{1})
			return allSteps(p)
		})},
		"no call": {"has ended without continuing RunSteps", declaring(new(tally))},
		"no Resume": {"pass that job's handler to Backend.Resume", func(b *gomlx.Backend, store *model.Store, _ *checkpoint.Handler) error {
			return allSteps(newProgramIn(b, store, options{}))
		}},
	} {
		t.Run(name, func(t *testing.T) { assert.ErrorContains(t, refusal(t, copyOf(t, intact), test.program), test.message) })
	}
}

// The program has saved after its only run, and is launched again.
func TestRelaunchAfterTheEnd(t *testing.T) {
	skipOnXLA(t)
	trainIn := func(dir string, run func(*program, int) error, end int) *jobLog {
		return mustLaunch(t, func(b *gomlx.Backend) error {
			p := must(resumeProgram(b, options{checkpoint: dir}))
			err := errors.Join(run(p, end), p.save())
			assert.InDeltaSlice(t, reference(options{}, 4, end).variables()[biasesPath], p.variables()[biasesPath], tolerance)
			return err
		})
	}

	dir := t.TempDir()
	for _, target := range []int{2, 2, 4} {
		assert.Empty(t, trainIn(dir, (*program).runTo, target).containing("level=WARN"))
	}

	dir = t.TempDir()
	trainIn(dir, (*program).runSteps, 2)
	assert.Len(t, trainIn(dir, (*program).runSteps, 2).containing("has completed this call of RunSteps"), 1)
}

// After the stop, the program counts its unfinished run and saves. The second launch also has a later end.
func TestSaveAfterAStopKeepsItsCheckpoint(t *testing.T) {
	skipOnXLA(t)
	dir := t.TempDir()
	var declared tally
	mustLaunch(t, func(b *gomlx.Backend) error {
		p := must(resumeProgram(b, options{checkpoint: dir, afterBatch: stopping}, &declared))
		assert.ErrorIs(t, p.runTo(stepsInAll), ddp.ErrStopped)
		declared.Runs++
		return p.save()
	})

	var p *program
	mustLaunch(t, func(b *gomlx.Backend) error {
		p = must(resumeProgram(b, options{checkpoint: dir}, &declared))
		return p.runTo(stepsInAll + 1)
	})
	assert.Zero(t, declared.Runs)
	assertSame(t, reference(options{}, 4, stepsInAll+1), p, tolerance)
}

func TestPlainGoMLXReadsTheState(t *testing.T) {
	dir := stoppedJob(t, checkpoint.BinGZIP)
	p := newProgram(plainBackend(), options{checkpoint: dir})
	must(p.RunToGlobalStep(samples{batch: 4, first: 4 * stopAt}, stepsInAll))
	assertVariables(t, reference(options{}, 4, stepsInAll).variables(), p.variables(), tolerance)
}

func TestPlainCheckpointProvidesTheVariables(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, reference(options{checkpoint: dir}, 4, 2).checkpoint.Save())
	want := reference(options{checkpoint: dir}, 4, 2)

	var log jobLog
	newCluster(t, log.option()).Run(2, onBackend(strict, func(b *gomlx.Backend) {
		p := must(resumeProgram(b, options{checkpoint: dir}))
		require.NoError(t, p.runSteps(2))
		assertSame(t, want, p, tolerance)
		assert.Equal(t, 4, b.Job().Step())
	}))
	assert.Len(t, log.containing("provides only the variables"), 1)
}

func TestDirectSaveIsNotResumed(t *testing.T) {
	skipOnXLA(t)
	for name, dir := range map[string]string{"new": t.TempDir(), "resumed": stoppedJob(t, checkpoint.BinGZIP)} {
		log := mustLaunch(t, func(b *gomlx.Backend) error {
			p := must(resumeProgram(b, options{checkpoint: dir}, new(tally)))
			return errors.Join(allSteps(p), p.checkpoint.Save())
		})
		assert.Len(t, log.containing("has called Save on a checkpoint.Handler"), 1, name)
		assert.ErrorContains(t, refusal(t, dir, runningAllSteps(options{})), "not written by Backend.Save", name)
	}
}

// Each launch sets a variable and two hyperparameters to its own number. Only those that it excludes keep it.
func TestExclusions(t *testing.T) {
	skipOnXLA(t)
	for name, test := range map[string]struct {
		exclude func(*checkpoint.Config, *model.Variable)
		want    []float64
	}{
		"nothing":          {func(*checkpoint.Config, *model.Variable) {}, []float64{1, 1, 1}},
		"ExcludeVars":      {func(c *checkpoint.Config, v *model.Variable) { c.ExcludeVars(v) }, []float64{2, 1, 1}},
		"by key":           {func(c *checkpoint.Config, _ *model.Variable) { c.ExcludeParams("rate") }, []float64{1, 2, 2}},
		"by path":          {func(c *checkpoint.Config, _ *model.Variable) { c.ExcludeParams("/layer/rate") }, []float64{1, 1, 2}},
		"ExcludeAllParams": {func(c *checkpoint.Config, _ *model.Variable) { c.ExcludeAllParams() }, []float64{1, 2, 2}},
	} {
		dir := t.TempDir()
		var got []float64
		for number := 1; number <= 2; number++ {
			mustLaunch(t, func(b *gomlx.Backend) error {
				store := newStore(b)
				table := store.VariableWithValue("/table", float64(number)).SetTrainable(false)
				store.SetParams(map[string]any{"/rate": float64(number), "/layer/rate": float64(number)})
				config := checkpoint.Build(store).Dir(dir)
				test.exclude(config, table)
				saved := must(config.Done())
				must(0, b.Resume(saved))

				err := errors.Join(newProgramIn(b, store, options{}).runTo(number), b.Save(saved))
				got = append(floats(table.MustValue()),
					model.GetRootParamOr(store, "rate", 0.0), model.GetParamOr(store.Scope("/layer"), "rate", 0.0))
				return err
			})
		}
		assert.Equal(t, test.want, got, name)
	}
}

func TestMisuseOfResume(t *testing.T) {
	skipOnXLA(t)
	for message, misuse := range map[string]func(b *gomlx.Backend, dir string) error{
		"argument 2: it is a int, want a non-nil pointer": func(b *gomlx.Backend, _ string) error { return b.Resume(nil, 1) },
		"call it once": func(b *gomlx.Backend, _ string) error { return errors.Join(b.Resume(nil), b.Resume(nil)) },
		"before the first step": func(b *gomlx.Backend, _ string) error {
			must(runSteps(b, options{}, 4, 1))
			return b.Resume(nil)
		},
		"build it before Resume": func(b *gomlx.Backend, dir string) error {
			p := must(resumeProgram(b, options{}))
			handlerIn(dir, p.Trainer.Store())
			return p.runSteps(1)
		},
		"has changed a declared value between Save": func(b *gomlx.Backend, dir string) error {
			var declared tally
			p := must(resumeProgram(b, options{checkpoint: dir}, &declared))
			must(0, errors.Join(p.runSteps(1), p.save()))
			declared.Runs++
			return p.runSteps(1)
		},
	} {
		_, err := launch(t, func(b *gomlx.Backend) error { return misuse(b, t.TempDir()) })
		assert.ErrorIs(t, err, allreduce.ErrInvalid, message)
		assert.ErrorContains(t, err, message)
	}
}

// The first launch has made the calls that precede the run, so they do nothing in the second.
func TestNoOutputOnTheWayToTheInterruptedRun(t *testing.T) {
	skipOnXLA(t)
	dir, otherDir := stoppedJob(t, checkpoint.BinGZIP), t.TempDir()
	var output strings.Builder
	mustLaunch(t, func(b *gomlx.Backend) error {
		other := handlerIn(otherDir, model.NewStore())
		p := must(resumeProgram(b, options{checkpoint: dir}, new(tally)))
		hook := b.OnRankZero(func(loop *train.Loop, _ []*tensors.Tensor) error {
			fmt.Fprint(&output, loop.LoopStep, " ")
			return nil
		})

		p.OnStep("output", 0, hook)
		return errors.Join(hook(p.Loop, nil), b.Save(other), allSteps(p))
	})
	assert.Equal(t, "2 3 ", output.String())
	assert.Empty(t, filesIn(otherDir))
}

// No restart could return a hook's error again, so it takes the steps up to that hook once more.
func TestCheckpointAfterHookError(t *testing.T) {
	skipOnXLA(t)
	errEnough := errors.New("enough")
	run := func(dir string, period int) (steps []int, err error) {
		_, err = launch(t, func(b *gomlx.Backend) error {
			p, err := resumeProgram(b, options{checkpoint: dir})
			if err != nil {
				return err
			}

			train.EveryNSteps(p.Loop, period, "save", 0, b.SaveOnStepFn(p.checkpoint))
			p.OnStep("stop", 1, func(loop *train.Loop, _ []*tensors.Tensor) error {
				if steps = append(steps, loop.LoopStep); loop.LoopStep == 4 {
					return errEnough
				}
				return nil
			})
			assert.ErrorIs(t, p.runSteps(forever), errEnough)
			return p.save()
		})
		return steps, err
	}

	dir := t.TempDir()
	assert.Equal(t, []int{0, 1, 2, 3, 4}, must(run(dir, 3)))
	assert.Equal(t, 5, savedStep(dir))
	for range 3 { // more often than the handler keeps checkpoints
		assert.Equal(t, []int{3, 4}, must(run(dir, 3)))
	}

	dir = t.TempDir()
	must(run(dir, forever))
	_, err := run(dir, forever)
	assert.ErrorContains(t, err, "update a counter before Save")
}

func TestRunEpochsWithTheRemainingNumber(t *testing.T) {
	skipOnXLA(t)
	dir := t.TempDir()
	run := func(epochs int) error {
		_, err := launch(t, func(b *gomlx.Backend) error {
			p := must(resumeProgram(b, options{checkpoint: dir, afterBatch: stopping}))
			_, err := p.RunEpochs(p.shard(samples{batch: 4, end: 4}), epochs)
			return err
		})
		return err
	}

	require.ErrorIs(t, run(5), ddp.ErrStopped)
	assert.ErrorContains(t, run(5-stopAt), "had 5 epochs, and now has 3")
	assert.NoError(t, run(5))
}

// GoMLX has loaded the best checkpoint, which the program would go on to replace with a worse one.
func TestOtherCheckpointsWithoutTheState(t *testing.T) {
	skipOnXLA(t)
	best := t.TempDir()
	run := func(b *gomlx.Backend) error {
		store := newStore(b)
		kept := handlerIn(best, store)
		if err := b.Resume(handlerIn(t.TempDir(), store)); err != nil {
			return err
		}
		return errors.Join(allSteps(newProgramIn(b, store, options{})), b.Save(kept))
	}

	mustLaunch(t, run)
	_, err := launch(t, run)
	assert.ErrorContains(t, err, "without its state")
}

// Results that are appended to a declared value do not tell a restart which trial it is in.
func TestTrialsWithoutACounter(t *testing.T) {
	skipOnXLA(t)
	dir := t.TempDir()
	run := func(b *gomlx.Backend) error {
		var losses []float64
		p, err := resumeProgram(b, options{checkpoint: dir}, &losses)
		for trial := 0; trial < 2 && err == nil; trial++ {
			err = p.runSteps(2)
			losses = append(losses, p.metrics[p.LoopStep-1]...)
			err = errors.Join(err, p.save())
		}
		return err
	}

	mustLaunch(t, run)
	_, err := launch(t, run)
	assert.ErrorContains(t, err, "count its runs in a declared integer")
}
