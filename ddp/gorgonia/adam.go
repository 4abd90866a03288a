package gorgonia

import (
	"math"
	"slices"

	gg "gorgonia.org/gorgonia"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/mem"
)

// Adam is the optimizer of Kingma and Ba (2015). Unlike Gorgonia's AdamSolver, it exposes its state, so
// that joining ranks can receive it and checkpoints can include it.
type Adam[T ddp.Float] struct {
	// The hyperparameters may change between steps, in the same way on all ranks. They are not part of
	// the state, so compute them from the job's step.
	LearningRate, Beta1, Beta2, Epsilon float64

	weights        gg.Nodes
	steps          [1]int64 // an array, so that Tensors can return a view of it
	means, squares [][]T    // moving averages, by weight
}

// NewAdam returns a solver for the weights with Beta1 = 0.9, Beta2 = 0.999 and Epsilon = 1e-8.
func NewAdam[T ddp.Float](weights gg.Nodes, learningRate float64) *Adam[T] {
	a := &Adam[T]{
		LearningRate: learningRate,
		Beta1:        0.9,
		Beta2:        0.999,
		Epsilon:      1e-8,
		weights:      slices.Clone(weights),
	}
	for _, w := range weights {
		a.means = append(a.means, make([]T, size(w)))
		a.squares = append(a.squares, make([]T, size(w)))
	}
	return a
}

// Step updates the weights and clears their gradients. model must hold the weights passed to NewAdam.
func (a *Adam[T]) Step(model []gg.ValueGrad) error {
	gradients, err := gradientsOf[T](a.weights, model)
	if err != nil {
		return err
	}

	// The moving averages start at zero. Dividing by these terms removes that bias.
	a.steps[0]++
	bias1 := 1 - math.Pow(a.Beta1, float64(a.steps[0]))
	bias2 := 1 - math.Pow(a.Beta2, float64(a.steps[0]))

	for i, node := range a.weights {
		w, err := elements[T](node, node.Value())
		if err != nil {
			return err
		}

		mean, square := a.means[i], a.squares[i]
		for k, g := range gradients[i] {
			mean[k] += T(1-a.Beta1) * (g - mean[k])
			square[k] += T(1-a.Beta2) * (g*g - square[k])
			scale := math.Sqrt(float64(square[k])/bias2) + a.Epsilon
			w[k] -= T(a.LearningRate * float64(mean[k]) / bias1 / scale)
		}
		mem.Clear(gradients[i])
	}
	return nil
}

// Tensors implements [ddp.State].
func (a *Adam[T]) Tensors() ([]ddp.Tensor, error) {
	list := []ddp.Tensor{ddp.NewTensor("adam/steps", a.steps[:])}
	for i, w := range a.weights {
		list = append(list,
			ddp.NewTensor("adam/mean/"+w.Name(), a.means[i]),
			ddp.NewTensor("adam/square/"+w.Name(), a.squares[i]))
	}
	return list, nil
}
