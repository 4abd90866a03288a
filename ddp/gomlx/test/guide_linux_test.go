package test

// docs/guides/training.md quotes these programs.

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"math/rand"
	"os"
	"path/filepath"

	"github.com/gomlx/compute/shapes"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/optimizer"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

func trainShuffled(backend *gomlx.Backend, dir string) (result, error) {
	samples := inMemory(backend, "training", 0, 50).Shuffle()
	data := func(epoch int) train.Dataset {
		return samples.WithRand(rand.New(rand.NewSource(int64(epoch))))
	}

	store := newStore()
	err := trainSteps(backend, store, data, filepath.Join(dir, "latest"))
	return variablesOf(store), err
}

func trainSteps(backend *gomlx.Backend, store *model.Store, data gomlx.EpochFunc, dir string) error {
	const steps, period, rate = 30, 4, 0.1

	store.SetParam(optimizer.ParamLearningRate, rate)
	adam := optimizer.Adam().Epsilon(0.01).Done() // it reads the rate from the store
	trainer := train.NewTrainer(backend, store, classifier, crossEntropy, adam, nil, nil)

	saved, err := checkpoint.Build(store).Dir(dir).Keep(3).ExcludeParams(optimizer.ParamLearningRate).Done()
	if err != nil {
		return err
	}
	if err := backend.Resume(saved); err != nil {
		return err
	}

	loop := train.NewLoop(trainer)
	train.EveryNSteps(loop, period, "checkpoint", 0, backend.SaveOnStepFn(saved))
	if _, err := loop.RunToGlobalStep(backend.Shard(loop, data), steps); err != nil {
		return err
	}
	return backend.Save(saved)
}

func trainEpochs(backend *gomlx.Backend, dir string) (result, error) {
	const epochs, patience = 12, 3
	data := gomlx.Epochs(inMemory(backend, "training", 0, 35).Shuffle())
	validation := inMemory(backend, "validation", 100, 24)

	store := newStore()
	trainer := newTrainer(backend, store)
	best := must(checkpoint.Build(store).Dir(filepath.Join(dir, "best")).Done())
	saved := must(checkpoint.Build(store).Dir(filepath.Join(dir, "latest")).Keep(3).Done())

	var progress struct {
		Epoch, BestEpoch int
		BestLoss         float64
	}
	progress.BestLoss = math.Inf(1)
	if err := backend.Resume(saved, &progress); err != nil {
		return nil, err
	}

	loop := train.NewLoop(trainer)
	for progress.Epoch < min(epochs, progress.BestEpoch+patience) {
		if _, err := loop.RunEpochs(backend.Shard(loop, data), 1); err != nil {
			return nil, err
		}
		progress.Epoch++

		results, err := trainer.Eval(backend.ShardEval(trainer, validation))
		if err != nil {
			return nil, err
		}
		if loss := shapes.ConvertTo[float64](results[0].Value()); loss < progress.BestLoss {
			progress.BestLoss = loss
			progress.BestEpoch = progress.Epoch
			if err := backend.Save(best); err != nil {
				return nil, err
			}
		}

		if err := backend.Save(saved); err != nil {
			return nil, err
		}
	}

	r := variablesOf(store)
	r["progress"] = []float64{float64(progress.Epoch), float64(progress.BestEpoch), progress.BestLoss}
	return r, nil
}

func trainSamples(backend *gomlx.Backend, dir string) (_ result, err error) {
	const examples, batchSize, seed, epochs, period = 50, 8, 1, 4, 3
	path := filepath.Join(dir, "loss.txt")

	store := newStore()
	saved := must(checkpoint.Build(store).Dir(filepath.Join(dir, "latest")).Keep(3).Done())
	if err := backend.Resume(saved); err != nil {
		return nil, err
	}
	loop := train.NewLoop(newTrainer(backend, store))
	train.EveryNSteps(loop, 7, "checkpoint", 0, backend.SaveOnStepFn(saved))

	log, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o666)
	if err != nil {
		return nil, err
	}
	defer func() { err = cmp.Or(err, log.Close()) }()

	writeLoss := func(loop *train.Loop, metrics []*tensors.Tensor) error {
		_, err := fmt.Fprintf(log, "%d %.4f\n", loop.LoopStep, metrics[1].Value())
		return err
	}
	train.EveryNSteps(loop, period, "log", 0, backend.OnRankZero(writeLoss))

	sampler, err := ddp.NewSampler(examples, batchSize, seed)
	if err != nil {
		return nil, err
	}
	dataset := backend.Sample(loop, sampler, load) // load returns the train.Batch for a list of indices
	_, err = loop.RunEpochs(dataset, epochs)
	return variablesOf(store), err
}

// trainWithHooks keeps the best checkpoint and stops early in a hook, which follows that of the checkpoints.
func trainWithHooks(backend *gomlx.Backend, dir string) (result, error) {
	const patience = 15
	errPatience := errors.New("no improvement")
	data := gomlx.Epochs(inMemory(backend, "training", 0, 35).Shuffle())
	validation := inMemory(backend, "validation", 100, 24)

	store := newStore()
	saved := must(checkpoint.Build(store).Dir(filepath.Join(dir, "latest")).Keep(3).Done())
	kept := must(checkpoint.Build(store).Dir(filepath.Join(dir, "best")).Keep(3).Done())
	best := struct {
		Loss float64
		Step int
	}{Loss: math.Inf(1)}
	if err := backend.Resume(saved, &best); err != nil {
		return nil, err
	}

	loop := train.NewLoop(newTrainer(backend, store))
	train.EveryNSteps(loop, 6, "checkpoint", 0, backend.SaveOnStepFn(saved))
	train.EveryNSteps(loop, 3, "validate", 1, func(loop *train.Loop, _ []*tensors.Tensor) error {
		results, err := loop.Trainer.Eval(backend.ShardEval(loop.Trainer, validation))
		if err != nil {
			return err
		}

		if loss := shapes.ConvertTo[float64](results[0].Value()); loss < best.Loss {
			best.Loss = loss
			best.Step = loop.LoopStep
			return backend.Save(kept)
		}
		if loop.LoopStep-best.Step >= patience {
			return errPatience
		}
		return nil
	})

	if _, err := loop.RunSteps(backend.Shard(loop, data), 1000); !errors.Is(err, errPatience) {
		return nil, errors.Join(err, errors.New("training has not stopped early"))
	}
	r := variablesOf(store)
	r["best"] = []float64{best.Loss, float64(best.Step)}
	return r, nil
}
