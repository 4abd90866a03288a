package test

// These programs have several trainers.

import (
	"fmt"
	"os"

	"github.com/gomlx/compute"
	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/compute/shapes"
	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/ml/dataset"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/loss"
	"github.com/gomlx/gomlx/ml/train/optimizer"

	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

// loadPretrained loads a body from a checkpoint of plain GoMLX, which stands for a downloaded one.
func loadPretrained(store *model.Store) error {
	dir := must(os.MkdirTemp("", "pretrained"))
	defer os.RemoveAll(dir)

	source := model.NewStore()
	source.SetParam(model.ParamInitialSeed, int64(7))
	body := func(scope *model.Scope, x *graph.Node) *graph.Node { return dense(scope, "body", x, hidden) }
	model.MustCallOnce(must(compute.New()), source, body, make([]float64, features))
	if err := must(checkpoint.Build(source).Dir(dir).Done()).Save(); err != nil {
		return err
	}

	_, err := checkpoint.Load(store).Dir(dir).ExcludeAllParams().Immediate().Done()
	return err
}

func setTrainable(scope *model.Scope, trainable bool) {
	for v := range scope.IterVariables() {
		v.SetTrainable(trainable)
	}
}

// fineTune trains a new head on a frozen body, and then both with a new optimizer and a lower learning rate.
func fineTune(backend *gomlx.Backend, dir string) (result, error) {
	stages := []struct {
		frozen bool
		rate   float64
		steps  int
	}{{true, 0.1, 18}, {false, 0.01, 24}}
	data := gomlx.Epochs(inMemory(backend, "training", 0, 50).Shuffle())
	validation := inMemory(backend, "validation", 100, 24)

	store := newStore()
	if err := loadPretrained(store); err != nil {
		return nil, err
	}
	saved := newHandler(store, dir, "latest")
	var progress struct {
		Stage  int
		Losses []float64
	}
	if err := backend.Resume(saved, &progress); err != nil {
		return nil, err
	}

	for progress.Stage < len(stages) {
		stage := stages[progress.Stage]
		setTrainable(store.Scope("/body"), !stage.frozen)
		update := adam(stage.rate)
		if err := update.Clear(store.RootScope()); err != nil {
			return nil, err
		}

		trainer := train.NewTrainer(backend, store, classifier, crossEntropy, update, nil, nil)
		loop := train.NewLoop(trainer)
		train.EveryNSteps(loop, 5, "checkpoint", 0, backend.SaveOnStepFn(saved))
		if _, err := loop.RunSteps(backend.Shard(loop, data), stage.steps); err != nil {
			return nil, err
		}

		validationLoss, err := evaluate(backend, trainer, validation)
		if err != nil {
			return nil, err
		}
		progress.Losses = append(progress.Losses, validationLoss)
		progress.Stage++
		if err := backend.Save(saved); err != nil {
			return nil, err
		}
	}

	r := variablesOf(store)
	r["losses"] = progress.Losses
	return r, nil
}

// searchRates trains a model for each learning rate, and exports the best one.
func searchRates(backend *gomlx.Backend, dir string) (result, error) {
	const epochs = 3
	rates := []float64{0.3, 0.03, 0.1, 0.01}
	data := gomlx.Epochs(inMemory(backend, "training", 0, 35).Shuffle())
	validation := inMemory(backend, "validation", 100, 24)

	stores := []*model.Store{newStore(), newStore(), newStore(), newStore()}
	saved := newHandler(stores[0], dir, "latest")
	var progress struct {
		Trial, Best int
		Losses      []float64
	}
	if err := backend.Resume(saved, &progress, stores[1], stores[2], stores[3]); err != nil {
		return nil, err
	}

	for progress.Trial < len(rates) {
		store, rate := stores[progress.Trial], rates[progress.Trial]
		trainer := train.NewTrainer(backend, store, classifier, crossEntropy, adam(rate), nil, nil)
		loop := train.NewLoop(trainer)
		train.EveryNSteps(loop, 6, "checkpoint", 0, backend.SaveOnStepFn(saved))
		if _, err := loop.RunEpochs(backend.Shard(loop, data), epochs); err != nil {
			return nil, err
		}

		validationLoss, err := evaluate(backend, trainer, validation)
		if err != nil {
			return nil, err
		}
		progress.Losses = append(progress.Losses, validationLoss)
		if validationLoss < progress.Losses[progress.Best] {
			progress.Best = progress.Trial
		}
		progress.Trial++
		if err := backend.Save(saved); err != nil {
			return nil, err
		}
	}

	r := result{"losses": progress.Losses, "best": {float64(progress.Best)}}
	for i, store := range stores {
		r.addVariables(fmt.Sprint("trial", i), store)
	}
	return r, backend.Save(newHandler(stores[progress.Best], dir, "best"))
}

// generate returns as many samples as x has, from noise that is drawn in the graph.
func generate(scope *model.Scope, x *graph.Node) *graph.Node {
	scope = scope.At("generator")
	noise := scope.RandomNormal(x.Graph(), shapes.Make(dtypes.Float64, x.Shape().Dim(0), 4))
	return dense(scope, "output", graph.Tanh(dense(scope, "hidden", noise, hidden)), features)
}

func discriminate(scope *model.Scope, x *graph.Node) *graph.Node {
	scope = scope.At("discriminator")
	return dense(scope, "output", graph.Tanh(dense(scope, "hidden", x, hidden)), 1)
}

// newGANTrainers returns two trainers, each of which freezes the other's part of the store.
func newGANTrainers(backend compute.Backend, store *model.Store) (discriminator, generator *train.Trainer) {
	newPart := func(trained, frozen string, lossFn train.LossFn) *train.Trainer {
		modelFn := func(scope *model.Scope, x *graph.Node) []*graph.Node {
			logits := []*graph.Node{discriminate(scope, x), discriminate(scope, generate(scope, x))}
			setTrainable(scope.At("%s", trained), true)
			setTrainable(scope.At("%s", frozen), false)
			return logits
		}
		update := optimizer.Adam().Scope("adam_" + trained).LearningRate(0.02).Epsilon(0.01).Done()
		return train.NewTrainer(backend, store, modelFn, lossFn, update, nil, nil)
	}
	lossFor := func(label, logits *graph.Node) *graph.Node {
		return graph.ReduceAllMean(loss.BinaryCrossentropyLogits([]*graph.Node{label}, []*graph.Node{logits}))
	}

	discriminator = newPart("discriminator", "generator", func(_, logits []*graph.Node) *graph.Node {
		genuine, fake := logits[0], logits[1]
		return graph.Add(lossFor(graph.OnesLike(genuine), genuine), lossFor(graph.ZerosLike(fake), fake))
	})
	generator = newPart("generator", "discriminator", func(_, logits []*graph.Node) *graph.Node {
		return lossFor(graph.OnesLike(logits[1]), logits[1])
	})
	return discriminator, generator
}

// trainGAN alternates two steps of the discriminator with one of the generator.
func trainGAN(backend *gomlx.Backend, dir string) (result, error) {
	const iterations, batchSize, period = 20, 8, 3

	store := newStore()
	discriminator, generator := newGANTrainers(backend, store)
	saved := newHandler(store, dir, "latest")
	var progress struct {
		Iteration int
		Losses    []float64
	}
	if err := backend.Resume(saved, &progress); err != nil {
		return nil, err
	}

	for progress.Iteration < iterations {
		if err := backend.Next(); err != nil {
			return nil, err
		}

		// With one batch for all calls, nothing but the result would show a restart within an iteration.
		for _, trainer := range []*train.Trainer{discriminator, discriminator, generator} {
			batch := must(load(span(progress.Iteration*batchSize, batchSize)))
			metrics, err := backend.TrainStep(trainer, batch)
			if err != nil {
				return nil, err
			}
			progress.Losses = append(progress.Losses, floats(metrics[0])...)
		}

		progress.Iteration++
		if progress.Iteration%period == 0 || progress.Iteration == iterations {
			if err := backend.Save(saved); err != nil {
				return nil, err
			}
		}
	}

	r := variablesOf(store)
	r["losses"] = progress.Losses
	return r, nil
}

// distill trains a teacher, and then a linear student on the teacher's predictions for other samples.
func distill(backend *gomlx.Backend, dir string) (result, error) {
	const teacherSteps, studentEpochs, temperature = 25, 4, 2.0
	labeled := gomlx.Epochs(inMemory(backend, "labeled", 0, 35).Shuffle())
	unlabeled := gomlx.Epochs(inMemory(backend, "unlabeled", 200, 60).Shuffle())

	teacher, student := newStore(), newStore()
	saved := newHandler(student, dir, "latest")
	var progress struct {
		TeacherTrained bool
		TeacherLoss    float64
	}
	if err := backend.Resume(saved, teacher, &progress); err != nil {
		return nil, err
	}

	if !progress.TeacherTrained {
		loop := train.NewLoop(newTrainer(backend, teacher))
		train.EveryNSteps(loop, 6, "checkpoint", 0, backend.SaveOnStepFn(saved))
		if _, err := loop.RunToGlobalStep(backend.Shard(loop, labeled), teacherSteps); err != nil {
			return nil, err
		}

		validationLoss, err := evaluate(backend, loop.Trainer, inMemory(backend, "validation", 100, 24))
		if err != nil {
			return nil, err
		}
		progress.TeacherLoss = validationLoss
		progress.TeacherTrained = true
	}

	label := func(scope *model.Scope, batch dataset.GraphBatch) dataset.GraphBatch {
		batch.Labels = []*graph.Node{graph.Softmax(graph.DivScalar(classifier(scope, batch.Inputs[0]), temperature))}
		return batch
	}
	data := func(epoch int) train.Dataset { return dataset.ModelMap(backend, teacher, unlabeled(epoch), label) }
	linear := func(scope *model.Scope, x *graph.Node) *graph.Node { return dense(scope, "head", x, classes) }

	loop := train.NewLoop(train.NewTrainer(backend, student, linear, loss.CategoricalCrossEntropyLogits, adam(0.05), nil, nil))
	train.EveryNSteps(loop, 6, "checkpoint", 0, backend.SaveOnStepFn(saved))
	if _, err := loop.RunEpochs(backend.Shard(loop, data), studentEpochs); err != nil {
		return nil, err
	}

	r := variablesOf(student)
	r.addVariables("teacher", teacher)
	r["teacher's loss"] = []float64{progress.TeacherLoss}
	return r, backend.Save(saved)
}
