// Command pipelined trains the model y = b·tanh(a·x) with pipeline and data parallelism.
//
// The ranks form a mesh. Each pipeline has two stages, as in GPipe (Huang et al., 2019): the first owns a and
// sends activations forward, and the second owns b and sends their gradients back. A batch is divided into
// micro-batches so that both can work at the same time. Each pipeline trains on its own shard of the data,
// and the replicas of a stage average their gradients.
//
//	go build ./examples/pipelined && ringo run -np 4 ./pipelined
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

const (
	microBatches   = 4
	microBatchSize = 8
	batchSize      = microBatches * microBatchSize // of one pipeline
	steps          = 150
	learningRate   = 0.5
)

// A shard is one pipeline's part of the training data.
type shard struct{ index, count int }

// sample returns an input in [-2, 2) and its label, for a = 1.5 and b = 2.
func (s shard) sample(microBatch, i int) (x, y float64) {
	number := s.index*batchSize + microBatch*microBatchSize + i
	x = 4*float64(number)/float64(s.count*batchSize) - 2
	return x, 2 * math.Tanh(1.5*x)
}

func main() {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		log.Fatal(err)
	}

	stage, weight, err := train(ctx, g)
	if err != nil {
		log.Fatal(err)
	}
	names := []string{"a", "b"}
	fmt.Printf("%s = %.3f\n", names[stage], weight)

	if err := g.Close(); err != nil {
		log.Fatal(err)
	}
}

// train returns this rank's stage and its trained weight. g must have an even number of ranks.
func train(ctx context.Context, g *allreduce.Group) (stage int, weight float64, err error) {
	// In a large model, the gradients outweigh the activations. So "data" comes last, and its groups get the
	// closest ranks. It has no size, and takes the remaining ranks.
	mesh, err := allreduce.NewMesh(ctx, g, allreduce.Dimension{Name: "pipeline", Size: 2}, allreduce.Dimension{Name: "data"})
	if err != nil {
		return 0, 0, err
	}
	defer func() { err = errors.Join(err, mesh.Close()) }()

	pipeline, err := mesh.Group("pipeline")
	if err != nil {
		return 0, 0, err
	}
	replicas, err := mesh.Group("data")
	if err != nil {
		return 0, 0, err
	}

	// The stage and the shard follow from the coordinates, and not from g.Rank().
	stage = pipeline.Rank()
	data := shard{index: replicas.Rank(), count: replicas.Size()}

	runStage := firstStage
	if stage == 1 {
		runStage = secondStage
	}

	weight = 1.0
	for range steps {
		gradient, err := runStage(ctx, pipeline, data, weight)
		if err != nil {
			return 0, 0, err
		}

		mean := []float64{gradient / batchSize}
		if err := allreduce.AllReduce(ctx, replicas, mean, reduce.Avg); err != nil {
			return 0, 0, err
		}
		weight -= learningRate * mean[0]
	}
	return stage, weight, nil
}

// firstStage runs all forward passes and then all backward passes. Its sends must not block, because
// the second stage sends a gradient before it receives the next micro-batch.
func firstStage(ctx context.Context, g *allreduce.Group, data shard, a float64) (gradient float64, err error) {
	var activations, upstream [microBatches][microBatchSize]float64
	var transfers [microBatches]*allreduce.Work

	for m := range microBatches {
		for i := range microBatchSize {
			x, _ := data.sample(m, i)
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
			x, _ := data.sample(m, i)
			gradient += upstream[m][i] * (1 - h*h) * x // the derivative of tanh is 1 - tanh²
		}
	}
	return gradient, nil
}

// secondStage runs the forward and backward pass of each micro-batch as it arrives.
func secondStage(ctx context.Context, g *allreduce.Group, data shard, b float64) (gradient float64, err error) {
	buffer := make([]float64, microBatchSize)
	for m := range microBatches {
		if err := allreduce.Recv(ctx, g, buffer, 0); err != nil {
			return 0, err
		}

		// Replace each activation with the gradient that the first stage needs.
		for i, h := range buffer {
			_, y := data.sample(m, i)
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
