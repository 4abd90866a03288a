package test

// These programs do much at the ends of their runs, where no step separates it from a checkpoint.

import (
	"errors"
	"math"

	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/train"

	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

// pruneTrials ends each trial in a hook, which saves first.
func pruneTrials(backend *gomlx.Backend, dir string) (result, error) {
	errPruned := errors.New("pruned")
	data := gomlx.Epochs(inMemory(backend, "training", 0, 35).Shuffle())

	stores := []*model.Store{newStore(), newStore()}
	saved := newHandler(stores[0], dir, "latest")
	var progress struct {
		Trial, Checks int
		Losses        []float64
	}
	if err := backend.Resume(saved, stores[1], &progress); err != nil {
		return nil, err
	}

	for ; progress.Trial < len(stores); progress.Trial++ {
		loop := train.NewLoop(newTrainer(backend, stores[progress.Trial]))
		train.EveryNSteps(loop, 4, "prune", 0, func(_ *train.Loop, metrics []*tensors.Tensor) error {
			progress.Checks++
			progress.Losses = append(progress.Losses, floats(metrics[0])...)
			if err := backend.Save(saved); err != nil || progress.Checks%4 != 0 {
				return err
			}
			return errPruned
		})

		if _, err := loop.RunEpochs(backend.Shard(loop, data), 100); !errors.Is(err, errPruned) {
			return nil, errors.Join(err, errors.New("the trial was not pruned"))
		}
	}
	return result{"losses": progress.Losses}, nil
}

// decayAtEnds changes the weights and a declared value in the hook of each run's end, just after checkpoints of the
// state and of the best model have been requested.
func decayAtEnds(backend *gomlx.Backend, dir string) (result, error) {
	const epochs, batches = 6, 5
	data := gomlx.Epochs(inMemory(backend, "training", 0, 35).Shuffle())

	store := newStore()
	saved := newHandler(store, dir, "latest")
	saveBest := backend.SaveOnStepFn(newHandler(store, dir, "best"))
	progress := struct {
		Epoch  int
		Best   float64
		Losses []float64
	}{Best: math.Inf(1)}
	if err := backend.Resume(saved, &progress); err != nil {
		return nil, err
	}

	loop := train.NewLoop(newTrainer(backend, store))
	train.EveryNSteps(loop, batches, "checkpoint", 0, backend.SaveOnStepFn(saved))
	train.EveryNSteps(loop, batches, "best", 1, func(loop *train.Loop, metrics []*tensors.Tensor) error {
		if loss := floats(metrics[0])[0]; loss < progress.Best {
			progress.Best = loss
			return saveBest(loop, metrics)
		}
		return nil
	})
	loop.OnEnd("decay", 0, func(_ *train.Loop, metrics []*tensors.Tensor) error {
		progress.Losses = append(progress.Losses, floats(metrics[1])...)
		return tensors.MutableFlatData(store.GetVariable("/head/dense/biases").MustValue(), func(biases []float64) {
			for i := range biases {
				biases[i] /= 2
			}
		})
	})

	for ; progress.Epoch < epochs; progress.Epoch++ {
		if _, err := loop.RunEpochs(backend.Shard(loop, data), 1); err != nil {
			return nil, err
		}
	}

	r := variablesOf(store)
	r["losses"] = progress.Losses
	return r, nil
}

// runToTargets finds its stage by the global step alone, and exports the model of the first.
func runToTargets(backend *gomlx.Backend, dir string) (result, error) {
	data := gomlx.Epochs(inMemory(backend, "training", 0, 35).Shuffle())

	store := newStore()
	saved := newHandler(store, dir, "latest")
	first := newHandler(store, dir, "first")
	if err := backend.Resume(saved); err != nil {
		return nil, err
	}

	loop := train.NewLoop(newTrainer(backend, store))
	for _, target := range []int{12, 24, 36} {
		_, err := loop.RunToGlobalStep(backend.Shard(loop, data), target)
		if err == nil && target == 12 {
			err = backend.Save(first)
		}
		if err == nil {
			err = backend.Save(saved)
		}
		if err != nil {
			return nil, err
		}
	}
	return variablesOf(store), nil
}
