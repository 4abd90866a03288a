package test

// This file has the model and the data that the programs share.

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"

	"github.com/gomlx/compute"
	"github.com/gomlx/compute/shapes"
	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/dataset"
	"github.com/gomlx/gomlx/ml/layers"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/loss"
	"github.com/gomlx/gomlx/ml/train/optimizer"
)

const features, hidden, classes = 6, 8, 3

func must[T any](x T, err error) T {
	if err != nil {
		panic(err)
	}
	return x
}

// newStore returns an empty store whose initial variables and dropout masks are the same in every launch.
func newStore() *model.Store {
	store := model.NewStore()
	store.SetParam(model.ParamInitialSeed, int64(1))
	return store
}

func dense(scope *model.Scope, name string, x *graph.Node, outputs int) *graph.Node {
	return layers.NewDense(scope.In("%s", name), x, outputs).WithBias(true).Done()
}

// classifier has the layers "body" and "head", with dropout between them.
func classifier(scope *model.Scope, x *graph.Node) *graph.Node {
	x = graph.Tanh(dense(scope, "body", x, hidden))
	return dense(scope, "head", layers.DropoutStatic(scope, x, 0.1), classes)
}

// adam has a large epsilon, so that it does not amplify rounding errors.
func adam(rate float64) optimizer.Interface {
	return optimizer.Adam().LearningRate(rate).Epsilon(0.01).Done()
}

func newTrainer(backend compute.Backend, store *model.Store) *train.Trainer {
	return train.NewTrainer(backend, store, classifier, loss.SparseCategoricalCrossEntropyLogits, adam(0.1), nil, nil)
}

// load returns samples that depend only on their indices. The label is the largest of the first features, except
// that a third are wrong. A model therefore overfits after a few epochs.
func load(indices []int) (train.Batch, error) {
	var inputs [][]float64
	var labels [][]int32
	for _, i := range indices {
		random := rand.New(rand.NewPCG(1, uint64(i)))
		row := make([]float64, features)
		for k := range row {
			row[k] = random.NormFloat64()
		}

		label := slices.Index(row, slices.Max(row[:classes]))
		if random.IntN(3) == 0 {
			label = random.IntN(classes)
		}
		inputs = append(inputs, row)
		labels = append(labels, []int32{int32(label)})
	}
	return train.Batch{Inputs: []*tensors.Tensor{tensors.FromValue(inputs)}, Labels: []*tensors.Tensor{tensors.FromValue(labels)}}, nil
}

// span returns n indices, starting with first.
func span(first, n int) (indices []int) {
	for i := range n {
		indices = append(indices, first+i)
	}
	return indices
}

// inMemory returns n samples, starting with first, in batches of 8.
func inMemory(backend compute.Backend, name string, first, n int) *dataset.InMemoryDataset {
	all := must(load(span(first, n)))
	return must(dataset.InMemoryFromData(backend, name, []any{all.Inputs[0]}, []any{all.Labels[0]})).BatchSize(8, false)
}

// variablesOf returns the variables of a store, except for metrics, whose names are random, and the generator.
func variablesOf(store *model.Store) result {
	r := result{}
	for v := range store.IterVariables() {
		path := v.Path()
		if (v.DType().IsFloat() && !strings.HasPrefix(path, "/metrics/")) || v.Name() == optimizer.GlobalStepVariableName {
			r[path] = floats(v.MustValue())
		}
	}

	// GoMLX recreates it in the next step, and a program that has finished takes none.
	delete(r, "/optimizers/learning_rate")
	return r
}

func floats(t *tensors.Tensor) (values []float64) {
	t.MustConstFlatData(func(flat any) {
		for _, x := range reflect.ValueOf(flat).Seq2() {
			values = append(values, shapes.ConvertTo[float64](x.Interface()))
		}
	})
	return values
}
