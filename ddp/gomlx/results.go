package gomlx

// A program that resumes after the last step of a run calls that run again. The run must return the metrics of
// that step, and pass them to its OnEnd hooks, such as those of GoMLX's plots. The position has a copy of the
// metrics, but a train.Loop gets its metrics only by taking a step. This file therefore makes the loop take one
// step with a trainer that does nothing, and replaces that step's results.

import (
	"slices"

	"github.com/gomlx/compute"
	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/loss"
	"github.com/gomlx/gomlx/ml/train/metric"
)

// columnsOf returns copies of the results of a step.
func columnsOf(results []*tensors.Tensor) ([]column, error) {
	columns := make([]column, len(results))
	for i, t := range results {
		columns[i] = column{DType: t.DType(), Dimensions: t.Shape().Dimensions}
		if err := withBytes(t, func(data []byte) { columns[i].Data = slices.Clone(data) }); err != nil {
			return nil, err
		}
	}
	return columns, nil
}

// repeatResults makes loop take a step that has the given results, and neither trains nor calls the program's hooks.
func repeatResults(loop *train.Loop, columns []column, yield func(train.Batch, error) bool) {
	original := *loop
	*loop = *train.NewLoop(idleTrainer(loop.Trainer.Backend(), len(columns)))

	loop.OnStep(loopKey, 0, func(_ *train.Loop, results []*tensors.Tensor) (err error) {
		*loop = original
		for i := 0; i < len(results) && err == nil; i++ {
			results[i], err = tensorOf(columns[i].shape(0), columns[i].Data)
		}
		return err
	})

	zero := func() []*tensors.Tensor { return []*tensors.Tensor{tensors.FromValue([]float32{0})} }
	yield(train.Batch{Inputs: zero(), Labels: zero()}, nil)
}

// idleTrainer returns a trainer that changes nothing, and whose steps have n results.
func idleTrainer(backend compute.Backend, n int) *train.Trainer {
	const builtIn = 2 // the loss and its moving average
	sum := func(_ *model.Scope, labels, _ []*graph.Node) *graph.Node { return graph.ReduceAllSum(labels[0]) }

	var metrics []metric.Interface
	for range n - builtIn {
		metrics = append(metrics, metric.NewBaseMetric("idle", "idle", metric.LossMetricType, sum, nil))
	}

	identity := func(_ *model.Scope, x *graph.Node) *graph.Node { return x }
	return train.NewTrainer(backend, model.NewStore(), identity, loss.MeanSquaredError, idleOptimizer{}, metrics, nil)
}

type idleOptimizer struct{}

func (idleOptimizer) UpdateGraph(*model.Scope, *graph.Graph, *graph.Node) {}
func (idleOptimizer) Clear(*model.Scope) error                            { return nil }
