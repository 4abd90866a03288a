package gomlx_test

// docs/guides/training.md quotes the TestGuide functions.

import (
	"cmp"
	"errors"
	"fmt"
	"log"
	"math"
	"testing"

	"github.com/gomlx/compute"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/loss"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

// Without a launcher, the job has one rank. Under "ringo run -np 4", the result is the same.
func Example() {
	err := trainModel(network(nil), loss.SparseCategoricalCrossEntropyLogits, samples{batch: 32}, 50)
	if err != nil {
		log.Fatal(err)
	}

	// Output: trained for 50 steps
}

// Under a launcher that replaces or stops ranks, some errors are not failures.
func Example_exitStatus() {
	err := trainModel(network(nil), loss.SparseCategoricalCrossEntropyLogits, samples{batch: 32}, 50)

	ddp.Exit(err)
}

func trainModel(modelFn train.ModelFn, lossFn train.LossFn, dataset train.Dataset, steps int) error {
	backend, err := gomlx.Wrap(compute.New()) // instead of compute.New() or compute.MustNew()
	if err != nil {
		return err
	}
	defer backend.Close() // added

	trainer := train.NewTrainer(backend, model.NewStore(), modelFn, lossFn, adam(), nil, nil)
	loop := train.NewLoop(trainer)
	_, err = loop.RunSteps(backend.Shard(loop, dataset), steps) // instead of dataset

	if err == nil && backend.Job().IsLeader() {
		fmt.Println("trained for", trainer.GlobalStep(), "steps")
	}
	return err
}

func TestGuideSampler(t *testing.T) {
	const examples, batchSize, seed, epochs = 50, 8, 1, 2
	run := func(backend *gomlx.Backend, loop *train.Loop, load gomlx.LoadFunc) error {
		sampler, err := ddp.NewSampler(examples, batchSize, seed)
		if err != nil {
			return err
		}
		dataset := backend.Sample(loop, sampler, load) // load returns the train.Batch for a list of indices
		_, err = loop.RunToGlobalStep(dataset, epochs*sampler.StepsPerEpoch())
		return err
	}

	onRanks(t, 3, func(b *gomlx.Backend) {
		p, visits := newVisitCounter(b, examples)
		require.NoError(t, run(b, p.Loop, loadIndices))
		for _, n := range visits() {
			assert.EqualValues(t, epochs, n)
		}
	})
}

func TestGuideGather(t *testing.T) {
	tripletLoss := triplet
	lossFn := gomlx.GatherLoss(tripletLoss) // gathers the labels and the predictions

	want := reference(options{loss: tripletLoss, optimizer: sgd}, 7, 2)
	onRanks(t, 2, func(b *gomlx.Backend) {
		assertSame(t, want, must(runSteps(b, options{loss: lossFn, optimizer: sgd}, 7, 2)), tolerance)
	})
}

func TestGuideEpochs(t *testing.T) {
	const epochs = 3
	run := func(backend *gomlx.Backend, loop *train.Loop, training, validation train.Dataset) ([]float64, error) {
		var progress struct {
			Epoch  int
			Losses []float64
		}
		if err := backend.Register("progress", &progress); err != nil {
			return nil, err
		}

		for ; progress.Epoch < epochs; progress.Epoch++ {
			if _, err := loop.RunEpochs(backend.Shard(loop, training), 1); err != nil {
				return nil, err
			}

			results, err := loop.Trainer.Eval(backend.ShardEval(loop.Trainer, validation))
			if err != nil {
				return nil, err
			}
			progress.Losses = append(progress.Losses, tensors.ToScalar[float64](results[0]))
		}
		return progress.Losses, nil
	}

	training := samples{batch: 7, end: 21}
	validation := samples{batch: 7, first: 100, end: 114}
	alone := newProgram(plainBackend(), options{})
	must(alone.RunEpochs(training, epochs))
	want := floats(must(alone.Trainer.Eval(validation))[0])[0]

	onRanks(t, 2, func(b *gomlx.Backend) {
		losses := must(run(b, newProgram(b, options{}).Loop, training, validation))
		assert.InDelta(t, want, losses[epochs-1], tolerance)
	})
}

func TestGuideHook(t *testing.T) {
	const patience = 100
	errPatience := errors.New("no improvement")
	dir := t.TempDir()
	run := func(backend *gomlx.Backend, loop *train.Loop, saved *checkpoint.Handler, validationLoss func() float64) error {
		best := struct {
			Loss float64
			Step int
		}{Loss: math.Inf(1)}
		if err := backend.Register("best", &best); err != nil {
			return err
		}

		train.EveryNSteps(loop, 50, "validate", 0, func(loop *train.Loop, _ []*tensors.Tensor) error {
			if current := validationLoss(); current < best.Loss {
				best.Loss = current
				best.Step = loop.LoopStep
				return backend.RequestSave(saved)
			}
			if loop.LoopStep-best.Step >= patience {
				return errPatience // on all ranks alike
			}
			return nil
		})

		_, err := loop.RunSteps(backend.Shard(loop, samples{batch: 2}), forever)
		return err
	}

	onRanks(t, 2, func(b *gomlx.Backend) {
		p := newProgram(b, options{checkpoint: dir})
		assert.ErrorIs(t, run(b, p.Loop, p.checkpoint, func() float64 { return 1 }), errPatience)
		assert.Equal(t, 150, b.Job().Step())
	})
	assert.Equal(t, 50, savedStep(dir))
}

func TestGuideCheckpoint(t *testing.T) {
	const steps = 5
	dir := t.TempDir()
	run := func(backend *gomlx.Backend, store *model.Store, modelFn train.ModelFn, lossFn train.LossFn, dataset train.Dataset) error {
		saved, err := checkpoint.Build(store).Dir(dir).Keep(3).Done()
		if err != nil {
			return err
		}
		loop := train.NewLoop(train.NewTrainer(backend, store, modelFn, lossFn, adam(), nil, nil))
		train.EveryNSteps(loop, 1000, "checkpoint", 100, backend.SaveOnStepFn(saved)) // instead of saved.SaveOnStepFn

		_, err = loop.RunToGlobalStep(backend.Shard(loop, dataset), steps)
		if err != nil && !errors.Is(err, ddp.ErrStopped) {
			return err
		}
		return cmp.Or(backend.Save(saved), err) // instead of saved.Save(); err tells ddp.Exit of a stop
	}

	onRanks(t, 2, func(b *gomlx.Backend) {
		require.NoError(t, run(b, newStore(b), network(nil), loss.SparseCategoricalCrossEntropyLogits, samples{batch: 7}))
	})
	assert.Equal(t, steps, savedStep(dir))
}
