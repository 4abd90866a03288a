package test

// These programs have loops of their own, which they mark with Backend.Next.

import (
	"math/rand/v2"

	"github.com/gomlx/gomlx/ml/train"

	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

// drawBatches takes many steps in each iteration, on samples that it draws from a declared generator.
func drawBatches(backend *gomlx.Backend, dir string) (result, error) {
	const epochs, batches, batchSize = 8, 18, 6

	store := newStore()
	trainer := newTrainer(backend, store)
	saved := newHandler(store, dir, "latest")
	epoch := 0
	source := rand.NewPCG(1, 2)
	if err := backend.Resume(saved, &epoch, source); err != nil {
		return nil, err
	}

	for epoch < epochs {
		if err := backend.Next(); err != nil {
			return nil, err
		}
		for range batches {
			first := rand.New(source).IntN(1000)
			if _, err := backend.TrainStep(trainer, must(load(span(first, batchSize)))); err != nil {
				return nil, err
			}
		}

		epoch++
		if err := backend.Save(saved); err != nil {
			return nil, err
		}
	}
	return variablesOf(store), nil
}

// mixStepsAndRuns has three stages: a run, iterations with a run between two calls of TrainStep, and another run.
func mixStepsAndRuns(backend *gomlx.Backend, dir string) (result, error) {
	const stepsPerStage, iterations = 12, 6
	data := gomlx.Epochs(inMemory(backend, "training", 0, 35).Shuffle())

	store := newStore()
	trainer := newTrainer(backend, store)
	saved := newHandler(store, dir, "latest")
	var progress struct {
		WarmedUp  bool
		Iteration int
	}
	if err := backend.Resume(saved, &progress); err != nil {
		return nil, err
	}

	run := func(steps int) error {
		loop := train.NewLoop(trainer)
		train.EveryNSteps(loop, 2, "checkpoint", 0, backend.SaveOnStepFn(saved))
		_, err := loop.RunSteps(backend.Shard(loop, data), steps)
		return err
	}
	step := func() error {
		_, err := backend.TrainStep(trainer, must(load(span(100+8*progress.Iteration, 8))))
		return err
	}

	if !progress.WarmedUp {
		if err := run(stepsPerStage); err != nil {
			return nil, err
		}
		progress.WarmedUp = true
	}

	for ; progress.Iteration < iterations; progress.Iteration++ {
		if err := backend.Next(); err != nil {
			return nil, err
		}
		if err := step(); err != nil {
			return nil, err
		}
		if err := run(3); err != nil {
			return nil, err
		}
		if err := step(); err != nil {
			return nil, err
		}
	}

	if err := backend.Save(saved); err != nil {
		return nil, err
	}
	err := run(2 * stepsPerStage)
	return variablesOf(store), err
}
