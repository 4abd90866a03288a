package ddp_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/ringo-ccl/ringo/ddp"
)

// This program fits a line. It has the same result alone, under a launcher, when ranks fail, and when it is
// stopped and started again.
func Example() {
	dir, err := os.MkdirTemp("", "checkpoints") // a real program keeps its directory
	if err != nil {
		fmt.Println(err)
		return
	}
	defer os.RemoveAll(dir)

	if err := run(context.Background(), dir); err != nil { // a real program passes the error to ddp.Exit
		fmt.Println(err)
	}
	// Output: y = 3.00x + 1.00
}

func run(ctx context.Context, dir string) error {
	job, err := ddp.Join(ctx, ddp.Config{})
	if err != nil {
		return err
	}

	const epochs = 20
	weights := make([]float64, 2)
	err = train(ctx, job, dir, weights, epochs)
	if err := errors.Join(err, job.Close()); err != nil {
		return err
	}

	if job.IsLeader() {
		fmt.Printf("y = %.2fx + %.2f\n", weights[0], weights[1])
	}
	return nil
}

const (
	samples      = 100
	batchSize    = 32 // of all ranks together
	seed         = 1
	learningRate = 0.3
)

// train runs one rank.
func train(ctx context.Context, job *ddp.Job, dir string, weights []float64, epochs int) (err error) {
	sampler, err := ddp.NewSampler(samples, batchSize, seed)
	if err != nil {
		return err
	}
	reducer, err := ddp.NewReducer[float64](ctx, job, []int{len(weights)})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, reducer.Close()) }()

	// If a rank fails, the others run this again with larger shards.
	compute := func() error {
		shard := sampler.Shard(job)
		reducer.Begin(ctx, len(shard))
		reducer.Ready(0, gradient(weights, shard)) // the mean over the shard, not the sum
		return nil
	}

	state := &ddp.Tensors{ddp.NewTensor("weights", weights), sampler.Tensor()}
	if err := job.Resume(ctx, dir, state); err != nil {
		return err
	}
	for job.Step() < epochs*sampler.StepsPerEpoch() {
		if err := job.Next(ctx, state); errors.Is(err, ddp.ErrStopped) {
			return cmp.Or(job.Checkpoint(ctx, state), err)
		} else if err != nil {
			return err
		}

		if _, err := reducer.Run(ctx, compute); err != nil {
			return err
		}
		for i, mean := range reducer.Mean(0) {
			weights[i] -= learningRate * mean
		}

		if job.Step()%sampler.StepsPerEpoch() == 0 {
			if err := job.Checkpoint(ctx, state); err != nil {
				return err
			}
		}
	}
	return nil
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
