package ddp_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/ddp"
)

// This program fits a line. It has the same result alone, under a launcher, and when ranks fail.
func Example() {
	ctx := context.Background()
	job, err := ddp.Join(ctx, ddp.Config{})
	if errors.Is(err, ddp.ErrFinished) {
		return // this replacement is not needed
	}
	if err != nil {
		fmt.Println(err)
		return
	}

	const epochs = 20
	err = train(ctx, job, epochs, func(weights []float64) error {
		_, err := fmt.Printf("y = %.2fx + %.2f\n", weights[0], weights[1]) // in place of a checkpoint
		return err
	})
	if errors.Is(err, ddp.ErrLeft) || errors.Is(err, ddp.ErrStopped) || errors.Is(err, ddp.ErrFinished) {
		err = nil // another rank saves
	}
	if err := errors.Join(err, job.Close()); err != nil {
		fmt.Println(err)
	}
	// Output: y = 3.00x + 1.00
}

const (
	samples      = 100
	batchSize    = 32 // of all ranks together
	seed         = 1
	learningRate = 0.3
)

// train runs one rank. It calls write on one of the ranks that reach the end.
func train(ctx context.Context, job *ddp.Job, epochs int, write func(weights []float64) error) error {
	weights := make([]float64, 2)
	state := &ddp.Tensors{ddp.NewTensor("weights", weights)}
	sampler, err := ddp.NewSampler(samples, batchSize, seed)
	if err != nil {
		return err
	}
	reducer, err := ddp.NewReducer[float64](ctx, job, []int{len(weights)})
	if err != nil {
		return err
	}
	defer reducer.Close()

	// If a rank fails, the others run this again with larger shards.
	compute := func() error {
		shard := sampler.Shard(job)
		reducer.Begin(ctx, len(shard))
		reducer.Ready(0, gradient(weights, shard))
		return nil
	}

	for job.Step() < epochs*sampler.StepsPerEpoch() {
		if err := job.Next(ctx, state); errors.Is(err, ddp.ErrStopped) {
			break
		} else if err != nil {
			return err
		}

		if _, err := reducer.Run(ctx, compute); err != nil {
			return err
		}
		for i, mean := range reducer.Mean(0) {
			weights[i] -= learningRate * mean
		}
	}
	return job.Save(ctx, state, func() error { return write(weights) })
}

// gradient returns the gradient of the mean squared error over the given samples of y = 3x + 1.
func gradient(weights []float64, indices []int) []float64 {
	g := make([]float64, len(weights))
	for _, i := range indices {
		x := 2*float64(i)/samples - 1
		residual := weights[0]*x + weights[1] - (3*x + 1)
		g[0] += 2 * residual * x / float64(len(indices))
		g[1] += 2 * residual / float64(len(indices))
	}
	return g
}

// A movingModel has an optimizer that returns new weights instead of updating them in place.
type movingModel struct{ weights []float64 }

func (m *movingModel) Tensors() ([]ddp.Tensor, error) {
	return []ddp.Tensor{ddp.NewTensor("weights", m.weights)}, nil
}

func ExampleState() {
	m := &movingModel{weights: []float64{1}}
	var state ddp.State = m // pass this to Job.Next

	m.weights = []float64{2, 3}
	fmt.Println(state.Tensors())
	// Output: ["weights" float64[2] (16 bytes)] <nil>
}
