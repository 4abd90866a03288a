// Command sharded fits a linear model with a sharded optimizer, as in stage 1 of ZeRO (Rajbhandari et
// al., 2020). Each rank keeps the momentum of only its block of the weights: ReduceScatter gives it the
// gradient of that block, and AllGather distributes the updated blocks.
//
//	go build ./examples/sharded && ringo run -np 4 ./sharded
package main

import (
	"context"
	"fmt"
	"log"
	"math"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

const (
	features = 6
	samples  = 60
	steps    = 200

	learningRate  = 0.1
	momentumDecay = 0.8
)

func main() {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		log.Fatal(err)
	}

	weights, err := train(ctx, g)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("weights: %.3f\n", weights)

	if err := g.Close(); err != nil {
		log.Fatal(err)
	}
}

// train returns the fitted weights, which are the same on all ranks.
func train(ctx context.Context, g *allreduce.Group) ([]float64, error) {
	// The collectives need equal blocks, so the arrays are padded.
	blockLen := (features + g.Size() - 1) / g.Size()
	weights := make([]float64, blockLen*g.Size())
	gradient := make([]float64, blockLen*g.Size())

	// This rank's part of the optimizer. block is a view of weights, so AllGather runs in place.
	block := weights[blockLen*g.Rank():][:blockLen]
	blockGradient := make([]float64, blockLen)
	momentum := make([]float64, blockLen)

	for range steps {
		clear(gradient)
		for sample := g.Rank(); sample < samples; sample += g.Size() {
			addGradient(gradient, weights, sample)
		}

		if err := allreduce.ReduceScatter(ctx, g, blockGradient, gradient, reduce.Sum); err != nil {
			return nil, err
		}
		for i := range block {
			momentum[i] = momentumDecay*momentum[i] + blockGradient[i]/samples
			block[i] -= learningRate * momentum[i]
		}

		if err := allreduce.AllGather(ctx, g, weights, block); err != nil {
			return nil, err
		}
	}
	return weights[:features], nil
}

// addGradient adds the gradient of one sample's squared error. The true weights are 1, 2, 3 and so on.
func addGradient(gradient, weights []float64, sample int) {
	var x [features]float64
	residual := 0.0
	for i := range x {
		x[i] = math.Cos(float64(sample * i))
		residual += (weights[i] - float64(i+1)) * x[i]
	}

	for i := range x {
		gradient[i] += 2 * residual * x[i]
	}
}
