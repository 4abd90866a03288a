package gomlx_test

import (
	"fmt"
	"testing"

	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train/optimizer"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

// The first launch starts at firstRate. A hook lowers the variable and the hyperparameter to loweredRate, and stops
// the job within its run.
func TestRateOfSecondLaunch(t *testing.T) {
	skipOnXLA(t)
	const firstRate, loweredRate, newRate = 0.5, 0.25, 0.125
	byName := func(c *checkpoint.Config) { c.ExcludeParams(optimizer.ParamLearningRate) }

	for name, test := range map[string]struct {
		exclude    func(*checkpoint.Config)
		rate, want float64 // of the second launch
		pointer    string  // when the program gets the pointer to the variable: "before" or "after" Resume, or never
	}{
		"same command":          {byName, firstRate, loweredRate, ""},
		"not excluded":          {func(*checkpoint.Config) {}, newRate, loweredRate, ""},
		"new rate":              {byName, newRate, newRate, ""},
		"all excluded":          {func(c *checkpoint.Config) { c.ExcludeAllParams() }, newRate, newRate, ""},
		"pointer before Resume": {byName, newRate, newRate, "before"},
		"pointer after Resume":  {byName, newRate, newRate, "after"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			run := func(b *gomlx.Backend, rate float64) (last float64, err error) {
				store := newStore(b)
				store.SetParam(optimizer.ParamLearningRate, rate)
				p := newProgramIn(b, store, options{optimizer: func() optimizer.Interface { return optimizer.Adam().Done() }})
				config := checkpoint.Build(store).Dir(dir)
				test.exclude(config)
				saved := must(config.Done())

				var variable *model.Variable
				takePointer := func(when string) {
					if when == test.pointer {
						variable = optimizer.LearningRateVar(store.RootScope(), dtypes.Float64, rate)
					}
				}
				takePointer("before")
				require.NoError(t, b.Resume(saved))
				takePointer("after")

				p.LoopStep = int(p.Trainer.GlobalStep()) // as in a new loop
				p.afterStep(func() {
					takePointer("")
					if b.Job().Step() == stopAt {
						must(0, variable.SetValue(tensors.FromScalar(loweredRate)))
						store.SetParam(optimizer.ParamLearningRate, loweredRate)
						b.Job().Stop()
					}
					last = floats(variable.MustValue())[0]
				})
				err = allSteps(p)
				assert.Len(t, p.metrics, stopAt, "each launch takes half of the steps")
				return last, err
			}

			_, err := launch(t, func(b *gomlx.Backend) error {
				_, err := run(b, firstRate)
				return err
			})
			require.ErrorIs(t, err, ddp.ErrStopped)

			var log jobLog
			newCluster(t, log.option()).Run(2, onBackend(strict, func(b *gomlx.Backend) {
				assert.Equal(t, test.want, must(run(b, test.rate)))
			}))
			assert.Len(t, log.containing(fmt.Sprint("learning_rate=", test.want)), 1)
		})
	}
}

// Before each run but the first, the program halves the hyperparameter and creates a trainer, which reads it. It is
// stopped in its second run.
func TestRateOfLaterStages(t *testing.T) {
	skipOnXLA(t)
	const firstRate, stepsPerStage = 0.5, 2
	for name, test := range map[string]struct {
		rate       float64 // of the second launch
		isRelative bool    // the program reads the hyperparameter, and halves it after each run
	}{
		"same command": {firstRate, true},
		"new rate":     {firstRate / 8, false},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			run := func(rate float64) (used []float64, err error) {
				_, err = launch(t, func(b *gomlx.Backend) error {
					store := newStore(b)
					store.SetParam(optimizer.ParamLearningRate, rate)
					saved := must(checkpoint.Build(store).Dir(dir).ExcludeParams(optimizer.ParamLearningRate).Done())
					stage := 0
					must(0, b.Resume(saved, &stage))

					for ; stage < 3; stage++ {
						if !test.isRelative {
							store.SetParam(optimizer.ParamLearningRate, rate/float64(int(1)<<stage))
						}
						p := newProgramIn(b, store, options{optimizer: func() optimizer.Interface { return optimizer.Adam().Done() }})
						p.afterStep(func() {
							used = append(used, floats(optimizer.LearningRateVar(store.RootScope(), dtypes.Float64, 0).MustValue())...)
							if b.Job().Step() == stepsPerStage+1 {
								b.Job().Stop()
							}
						})
						if err := p.runSteps(stepsPerStage); err != nil {
							return err
						}
						store.SetParam(optimizer.ParamLearningRate, model.GetRootParamOr(store, optimizer.ParamLearningRate, 0.0)/2)
					}
					return nil
				})
				return used, err
			}

			_, err := run(firstRate)
			require.ErrorIs(t, err, ddp.ErrStopped)
			assert.Equal(t, []float64{test.rate / 2, test.rate / 4, test.rate / 4}, must(run(test.rate)))
		})
	}
}

// The program has a variable of its own with the name of the learning rate, outside the scope of the optimizer.
func TestNewRateKeepsOtherVariables(t *testing.T) {
	skipOnXLA(t)
	const path, value = "/schedule/learning_rate", 7.0
	dir := t.TempDir()
	run := func(rate float64, o options) (store *model.Store, err error) {
		_, err = launch(t, func(b *gomlx.Backend) error {
			store = newStore(b)
			store.SetParam(optimizer.ParamLearningRate, rate)
			store.RootScope().In("schedule").VariableWithValue(optimizer.ParamLearningRate, value).SetTrainable(false)
			must(0, b.Resume(must(checkpoint.Build(store).Dir(dir).ExcludeParams(optimizer.ParamLearningRate).Done())))
			return allSteps(newProgramIn(b, store, o))
		})
		return store, err
	}

	_, err := run(0.5, options{afterBatch: stopping})
	require.ErrorIs(t, err, ddp.ErrStopped)

	v := must(run(0.25, options{})).GetVariable(path)
	require.NotNil(t, v)
	assert.Equal(t, []float64{value}, floats(v.MustValue()))
}
