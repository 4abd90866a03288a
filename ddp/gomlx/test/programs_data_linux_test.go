package test

// These programs change their data as they train.

import (
	"cmp"
	"math/rand/v2"
	"slices"

	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/dataset"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/train"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

// mineHardSamples trains each epoch on the samples with the highest loss, and on fewer of them each time.
func mineHardSamples(backend *gomlx.Backend, dir string) (result, error) {
	const examples, epochs, dropped = 64, 8, 5

	store := newStore()
	trainer := newTrainer(backend, store)
	saved := newHandler(store, dir, "latest")
	progress := struct {
		Epoch int
		Hard  []int
	}{Hard: span(0, examples)}
	if err := backend.Resume(saved, &progress); err != nil {
		return nil, err
	}

	all := must(load(span(0, examples)))
	score := model.MustNewExec(backend, store, func(scope *model.Scope, x, labels *graph.Node) *graph.Node {
		logits := classifier(scope, x)
		isLabel := graph.OneHot(graph.Squeeze(labels, -1), classes, logits.DType())
		return graph.Neg(graph.ReduceSum(graph.Mul(isLabel, graph.LogSoftmax(logits)), -1))
	})

	loop := train.NewLoop(trainer)
	train.EveryNSteps(loop, 4, "checkpoint", 0, backend.SaveOnStepFn(saved))
	for progress.Epoch < epochs {
		hard := must(load(progress.Hard))
		samples := must(dataset.InMemoryFromData(backend, "hard", []any{hard.Inputs[0]}, []any{hard.Labels[0]}))
		if _, err := loop.RunEpochs(backend.Shard(loop, gomlx.Epochs(samples.BatchSize(8, false).Shuffle())), 1); err != nil {
			return nil, err
		}
		progress.Epoch++

		losses := floats(score.MustCall1(all.Inputs[0], all.Labels[0]))
		order := span(0, examples)
		slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(losses[b], losses[a]) })
		progress.Hard = order[:examples-dropped*progress.Epoch]
	}

	r := variablesOf(store)
	for _, i := range progress.Hard {
		r["hard"] = append(r["hard"], float64(i))
	}
	return r, backend.Save(saved)
}

// loadNoisy returns a function that loads the samples from first on, and adds noise that differs in each step.
func loadNoisy(loop *train.Loop, first int, deviation float64) func([]int) (train.Batch, error) {
	return func(indices []int) (train.Batch, error) {
		var inputs [][]float64
		var labels [][]int32
		for _, i := range indices {
			sample := must(load([]int{first + i}))
			row := floats(sample.Inputs[0])
			random := rand.New(rand.NewPCG(uint64(first+i), uint64(loop.LoopStep)))
			for k := range row {
				row[k] += deviation * random.NormFloat64()
			}
			inputs = append(inputs, row)
			labels = append(labels, tensors.MustCopyFlatData[int32](sample.Labels[0]))
		}
		return train.Batch{Inputs: []*tensors.Tensor{tensors.FromValue(inputs)}, Labels: []*tensors.Tensor{tensors.FromValue(labels)}}, nil
	}
}

// alternateDatasets takes some steps on a large dataset with strong augmentation, then an epoch on a small one with
// weak augmentation, and so on.
func alternateDatasets(backend *gomlx.Backend, dir string) (result, error) {
	const runs, steps, batchSize = 10, 7, 8
	validation := inMemory(backend, "validation", 100, 24)

	store := newStore()
	saved := newHandler(store, dir, "latest")
	var progress struct {
		Run    int
		Losses []float64
	}
	if err := backend.Resume(saved, &progress); err != nil {
		return nil, err
	}

	loop := train.NewLoop(newTrainer(backend, store))
	train.EveryNSteps(loop, 9, "checkpoint", 0, backend.SaveOnStepFn(saved))
	large := backend.Sample(loop, must(ddp.NewSampler(90, batchSize, 1)), loadNoisy(loop, 1000, 0.5))
	small := backend.Sample(loop, must(ddp.NewSampler(28, batchSize, 2)), loadNoisy(loop, 0, 0.1))
	for progress.Run < runs {
		var err error
		if progress.Run%2 == 0 {
			_, err = loop.RunSteps(large, steps)
		} else {
			_, err = loop.RunEpochs(small, 1)
		}
		if err != nil {
			return nil, err
		}

		validationLoss, err := evaluate(backend, loop.Trainer, validation)
		if err != nil {
			return nil, err
		}
		progress.Losses = append(progress.Losses, validationLoss)
		progress.Run++
	}

	r := variablesOf(store)
	r["losses"] = progress.Losses
	return r, backend.Save(saved)
}
