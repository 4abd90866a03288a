// Command pipelined trains the model y = b·tanh(a·x) as a pipeline of two stages, as in GPipe (Huang et
// al., 2019). Rank 0 owns a and sends activations forward. Rank 1 owns b and sends their gradients back.
// A batch is divided into micro-batches so that both ranks can work at the same time.
//
//	go build ./examples/pipelined && ringo run -np 2 ./pipelined
package main

import (
	"context"
	"fmt"
	"log"
	"math"

	"github.com/ringo-ccl/ringo/allreduce"
)

const (
	microBatches   = 4
	microBatchSize = 8
	samples        = microBatches * microBatchSize
	steps          = 150
	learningRate   = 0.5
)

// sample returns an input in [-2, 2) and its label, for a = 1.5 and b = 2.
func sample(microBatch, i int) (x, y float64) {
	x = 4*float64(microBatch*microBatchSize+i)/samples - 2
	return x, 2 * math.Tanh(1.5*x)
}

func main() {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer g.Close()

	weight, err := train(ctx, g)
	if err != nil {
		log.Fatal(err)
	}
	names := []string{"a", "b"}
	fmt.Printf("%s = %.3f\n", names[g.Rank()], weight)
}

// train returns the trained weight of this rank's stage.
func train(ctx context.Context, g *allreduce.Group) (float64, error) {
	if g.Size() != 2 {
		return 0, fmt.Errorf("the job has %d ranks, want 2; run it with ringo run -np 2", g.Size())
	}

	stage := firstStage
	if g.Rank() == 1 {
		stage = secondStage
	}

	weight := 1.0
	for range steps {
		gradient, err := stage(ctx, g, weight)
		if err != nil {
			return 0, err
		}
		weight -= learningRate * gradient / samples
	}
	return weight, nil
}

// firstStage runs all forward passes and then all backward passes. Its sends must not block, because
// rank 1 sends a gradient before it receives the next micro-batch.
func firstStage(ctx context.Context, g *allreduce.Group, a float64) (gradient float64, err error) {
	var activations, upstream [microBatches][microBatchSize]float64
	var transfers [microBatches]*allreduce.Work

	for m := range microBatches {
		for i := range microBatchSize {
			x, _ := sample(m, i)
			activations[m][i] = math.Tanh(a * x)
		}

		send := allreduce.SendRequest(activations[m][:], 1)
		recv := allreduce.RecvRequest(upstream[m][:], 1)
		if transfers[m], err = g.Start(ctx, allreduce.Batch(send, recv)); err != nil {
			return 0, err
		}
	}

	for m, transfer := range transfers {
		if err := transfer.Wait(ctx); err != nil {
			return 0, err
		}
		for i, h := range activations[m] {
			x, _ := sample(m, i)
			gradient += upstream[m][i] * (1 - h*h) * x // the derivative of tanh is 1 - tanh²
		}
	}
	return gradient, nil
}

// secondStage runs the forward and backward pass of each micro-batch as it arrives.
func secondStage(ctx context.Context, g *allreduce.Group, b float64) (gradient float64, err error) {
	buffer := make([]float64, microBatchSize)
	for m := range microBatches {
		if err := allreduce.Recv(ctx, g, buffer, 0); err != nil {
			return 0, err
		}

		// Replace each activation with the gradient that rank 0 needs.
		for i, h := range buffer {
			_, y := sample(m, i)
			slope := 2 * (b*h - y) // of the squared error
			gradient += slope * h
			buffer[i] = slope * b
		}

		if err := allreduce.Send(ctx, g, buffer, 0); err != nil {
			return 0, err
		}
	}
	return gradient, nil
}
