package test

// These programs train one model on one dataset, and differ in what they do between steps.

import (
	"context"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"

	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/layers/norm"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/loss"
	"github.com/gomlx/gomlx/ml/train/optimizer"
	"github.com/gomlx/gomlx/ml/train/optimizer/cosineschedule"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

var crossEntropy = loss.SparseCategoricalCrossEntropyLogits

func newHandler(store *model.Store, dir, name string) *checkpoint.Handler {
	return must(checkpoint.Build(store).Dir(filepath.Join(dir, name)).Keep(3).Done())
}

func openLog(dir string) *os.File {
	return must(os.OpenFile(filepath.Join(dir, "log.txt"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o666))
}

// evaluate returns the mean loss on a dataset.
func evaluate(backend *gomlx.Backend, trainer *train.Trainer, data train.Dataset) (float64, error) {
	results, err := trainer.Eval(backend.ShardEval(trainer, data))
	if err != nil {
		return 0, err
	}
	return tensors.ToScalar[float64](results[0]), nil
}

// addVariables adds the variables of a further store, whose names start with prefix.
func (r result) addVariables(prefix string, store *model.Store) {
	for name, values := range variablesOf(store) {
		r[prefix+name] = values
	}
}

// reduceOnPlateau halves the learning rate whenever the validation loss has not improved for two epochs.
func reduceOnPlateau(backend *gomlx.Backend, dir string) (result, error) {
	const epochs, patience = 12, 2
	data := gomlx.Epochs(inMemory(backend, "training", 0, 35).Shuffle())
	validation := inMemory(backend, "validation", 100, 24)
	log := openLog(dir)
	defer log.Close()

	store := newStore()
	saved := newHandler(store, dir, "latest")
	progress := struct {
		Epoch, BadEpochs int
		Rate, BestLoss   float64
		Losses           []float64
	}{Rate: 0.2, BestLoss: math.Inf(1)}
	if err := backend.Resume(saved, &progress); err != nil {
		return nil, err
	}

	trainer := train.NewTrainer(backend, store, classifier, crossEntropy, adam(progress.Rate), nil, nil)
	loop := train.NewLoop(trainer)
	for progress.Epoch < epochs {
		if _, err := loop.RunEpochs(backend.Shard(loop, data), 1); err != nil {
			return nil, err
		}
		progress.Epoch++

		validationLoss, err := evaluate(backend, trainer, validation)
		if err != nil {
			return nil, err
		}
		progress.Losses = append(progress.Losses, validationLoss)
		progress.BadEpochs++
		if validationLoss < progress.BestLoss {
			progress.BestLoss = validationLoss
			progress.BadEpochs = 0
		}

		if progress.BadEpochs == patience {
			progress.BadEpochs = 0
			progress.Rate /= 2
			rate := optimizer.LearningRateVar(store.RootScope(), dtypes.Float64, progress.Rate)
			must(0, rate.SetValue(tensors.FromScalar(progress.Rate)))
		}

		err = backend.Job().Save(context.Background(), ddp.Tensors{}, func() error {
			_, err := fmt.Fprintf(log, "epoch %d: loss %.4f, rate %g\n", progress.Epoch, validationLoss, progress.Rate)
			return err
		})
		if err != nil {
			return nil, err
		}
		if err := backend.Save(saved); err != nil {
			return nil, err
		}
	}

	r := variablesOf(store)
	r["rate"] = []float64{progress.Rate}
	r["losses"] = progress.Losses
	return r, nil
}

// averageWeights keeps an exponential moving average of the weights in a second store, which it evaluates and
// exports.
func averageWeights(backend *gomlx.Backend, dir string) (result, error) {
	const steps, decay = 45, 0.9
	data := gomlx.Epochs(inMemory(backend, "training", 0, 50).Shuffle())

	store, averaged := newStore(), newStore()
	trainer := newTrainer(backend, store)
	saved := newHandler(store, dir, "latest")
	exported := newHandler(averaged, dir, "exported")
	if err := backend.Resume(saved, averaged); err != nil {
		return nil, err
	}

	blend := graph.MustNewExec(backend, func(average, weights *graph.Node) *graph.Node {
		return graph.Add(graph.MulScalar(average, decay), graph.MulScalar(weights, 1-decay))
	})
	loop := train.NewLoop(trainer)
	train.EveryNSteps(loop, 8, "checkpoint", 0, backend.SaveOnStepFn(saved))
	loop.OnStep("average", 0, func(*train.Loop, []*tensors.Tensor) error {
		for v := range store.IterVariables() {
			if !strings.HasPrefix(v.Path(), "/body/") && !strings.HasPrefix(v.Path(), "/head/") {
				continue
			}
			if average := averaged.GetVariable(v.Path()); average != nil {
				must(0, average.SetValue(blend.MustCall(average.MustValue(), v.MustValue())[0]))
			} else if _, err := v.CloneToStore(averaged); err != nil {
				return err
			}
		}
		return nil
	})
	if _, err := loop.RunToGlobalStep(backend.Shard(loop, data), steps); err != nil {
		return nil, err
	}
	if err := backend.Save(saved); err != nil {
		return nil, err
	}
	if err := backend.Save(exported); err != nil {
		return nil, err
	}

	validationLoss, err := evaluate(backend, newTrainer(backend, averaged), inMemory(backend, "validation", 100, 24))
	r := variablesOf(store)
	r.addVariables("averaged", averaged)
	r["loss"] = []float64{validationLoss}
	return r, err
}

// accumulateGradients updates the weights after every 3 batches, with 7 batches in an epoch and a cosine schedule.
func accumulateGradients(backend *gomlx.Backend, dir string) (result, error) {
	const epochs, batches, accumulation, rate = 8, 7, 3, 0.1
	data := gomlx.Epochs(inMemory(backend, "training", 0, 53).Shuffle())
	scheduled := func(scope *model.Scope, x *graph.Node) *graph.Node {
		cosineschedule.New(scope, x.Graph(), dtypes.Float64).
			LearningRate(rate).MinLearningRate(rate / 100).WarmUpSteps(4).PeriodSteps(epochs * batches).Done()
		return classifier(scope, x)
	}

	store := newStore()
	trainer := train.NewTrainer(backend, store, scheduled, crossEntropy, adam(rate), nil, nil)
	if err := trainer.AccumulateGradients(accumulation); err != nil {
		return nil, err
	}
	saved := newHandler(store, dir, "latest")
	if err := backend.Resume(saved); err != nil {
		return nil, err
	}

	loop := train.NewLoop(trainer)
	train.EveryNSteps(loop, 5, "checkpoint", 0, backend.SaveOnStepFn(saved))
	metrics, err := loop.RunEpochs(backend.Shard(loop, data), epochs)
	if err != nil {
		return nil, err
	}
	if err := backend.Save(saved); err != nil {
		return nil, err
	}

	r := variablesOf(store)
	r["training loss"] = floats(metrics[1])
	return r, nil
}

// normalizeBatches logs statistics of each epoch, and recomputes the averages of batch normalization at the end.
func normalizeBatches(backend *gomlx.Backend, dir string) (result, error) {
	const epochs, batches = 8, 5
	data := gomlx.Epochs(inMemory(backend, "training", 0, 37).Shuffle())
	normalized := func(scope *model.Scope, x *graph.Node) *graph.Node {
		x = norm.BatchNorm(scope, dense(scope, "body", x, hidden), -1).UseBackendInference(false).Done()
		return dense(scope, "head", graph.Tanh(x), classes)
	}
	log := openLog(dir)
	defer log.Close()

	store := newStore()
	trainer := train.NewTrainer(backend, store, normalized, crossEntropy, adam(0.1), nil, nil)
	saved := newHandler(store, dir, "latest")
	var statistics struct {
		Steps    int
		Sum, Max float64
		Means    []float64
	}
	if err := backend.Resume(saved, &statistics); err != nil {
		return nil, err
	}

	loop := train.NewLoop(trainer)
	loop.OnStep("sum", 0, func(_ *train.Loop, metrics []*tensors.Tensor) error {
		batchLoss := tensors.ToScalar[float64](metrics[0])
		statistics.Steps++
		statistics.Sum += batchLoss
		statistics.Max = max(statistics.Max, batchLoss)
		return nil
	})
	train.EveryNSteps(loop, batches, "log", 1, backend.OnRankZero(func(loop *train.Loop, _ []*tensors.Tensor) error {
		mean := statistics.Sum / float64(statistics.Steps)
		_, err := fmt.Fprintf(log, "epoch %d: mean %.4f, max %.4f\n", loop.Epoch, mean, statistics.Max)
		return err
	}))
	train.EveryNSteps(loop, batches, "reset", 2, func(*train.Loop, []*tensors.Tensor) error {
		statistics.Means = append(statistics.Means, statistics.Sum/float64(statistics.Steps))
		statistics.Steps = 0
		statistics.Sum = 0
		statistics.Max = 0
		return nil
	})
	train.EveryNSteps(loop, 7, "checkpoint", 3, backend.SaveOnStepFn(saved))
	if _, err := loop.RunEpochs(backend.Shard(loop, data), epochs); err != nil {
		return nil, err
	}

	if _, err := norm.UpdateBatchNormAverages(trainer, inMemory(backend, "averages", 0, 37)); err != nil {
		return nil, err
	}
	if err := backend.Save(saved); err != nil {
		return nil, err
	}

	validationLoss, err := evaluate(backend, trainer, inMemory(backend, "validation", 100, 24))
	r := variablesOf(store)
	r["means"] = statistics.Means
	r["loss"] = []float64{validationLoss}
	return r, err
}
