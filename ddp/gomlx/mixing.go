package gomlx

import (
	"slices"

	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/optimizer"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/partition"
)

// Gather returns x with the samples of all ranks, for an operation that relates samples to each other,
// such as a contrastive loss, a sort or a shuffle of the batch. It is differentiable.
//
// The result has the same shape and values as x, since a graph always describes the whole batch. What
// changes is that each rank receives all of x, and repeats the computations that use only gathered
// values. Apply it as late as possible, for example to embeddings rather than to images.
//
// Outside the graph of a trainer on a [Backend], Gather has no effect.
func Gather(x *graph.Node) *graph.Node { return mark(partition.AllGather, x) }

// GatherLoss returns a loss function that applies [Gather] to all labels and predictions, and then
// calls loss.
func GatherLoss(loss train.LossFn) train.LossFn {
	gatherAll := func(nodes []*graph.Node) (gathered []*graph.Node) {
		for _, x := range nodes {
			gathered = append(gathered, Gather(x))
		}
		return gathered
	}

	return func(labels, predictions []*graph.Node) *graph.Node {
		return loss(gatherAll(labels), gatherAll(predictions))
	}
}

// mark returns an Identity of x that is recorded under the given name.
func mark(name string, x *graph.Node) *graph.Node {
	b, ok := x.Graph().Backend().(*Backend)
	if !ok {
		return x
	}
	s := b.stepNamed(x.Graph().Name())
	if s == nil {
		return x
	}

	s.Graph().MarkNextIdentity(name)
	defer s.Graph().MarkNextIdentity("") // inside a closure, the mark is not used

	// GoMLX has no gradient for a plain Identity.
	return graph.IdentityWithCustomGradient(x, func(_, gradient *graph.Node) *graph.Node { return gradient })
}

// KeepLocal gives up the result of one process for the behavior of PyTorch's DistributedDataParallel:
// each rank runs the model and the loss on its own samples as if they were the whole batch, and inner
// receives the mean of the gradients, weighted by the numbers of samples. Batch normalization then needs
// no communication, and a contrastive loss compares only the samples of one rank. Metrics and variables
// that the model updates, such as moving averages, are averaged over the ranks.
//
// With Shard and TrainStep, each rank must cut its samples from the whole batch. The step fails if the graph
// does not show whether an input holds samples or a fixed table. It also fails if the adapter finds an input
// that holds row numbers of the whole batch, which would be wrong in one rank's part.
//
// Pass the result to train.NewTrainer. The choice applies to all trainers of b, so each of their
// optimizers must pass through KeepLocal. inner must implement train.OptimizeWithGradients, as all of
// GoMLX's optimizers do; otherwise the first step fails.
func (b *Backend) KeepLocal(inner optimizer.Interface) optimizer.Interface {
	b.local = true
	return averagingOptimizer{inner}
}

// An averagingOptimizer marks each gradient in the recorded graph, so that partition.Average knows which values
// to average over the ranks. The graph itself does not show which values are gradients.
type averagingOptimizer struct{ optimizer.Interface }

func (o averagingOptimizer) UpdateGraph(scope *model.Scope, _ *graph.Graph, loss *graph.Node) {
	o.UpdateGraphWithGradients(scope, scope.BuildTrainableVariablesGradientsGraph(loss), loss.DType())
}

func (o averagingOptimizer) UpdateGraphWithGradients(scope *model.Scope, gradients []*graph.Node, lossType dtypes.DType) {
	inner, ok := o.Interface.(train.OptimizeWithGradients)
	if !ok {
		//nolint:forbidigo // GoMLX returns a panic during graph construction as an error
		panic(unsupportedf("KeepLocal: optimizer %T does not implement train.OptimizeWithGradients", o.Interface))
	}

	// The ranks send the gradients in the order of their marks. Mark the last variables first, because the
	// backward pass computes their gradients first.
	means := make([]*graph.Node, len(gradients))
	for i, gradient := range slices.Backward(gradients) {
		means[i] = mark(partition.Mean, gradient)
	}
	inner.UpdateGraphWithGradients(scope, means, lossType)
}
