package main

import (
	"context"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// The model is one square matrix of integers. Each step multiplies the state by it, and the first
// element of the new state is the next token.
const (
	dimension  = 64
	vocabulary = 251
)

// A vector has dimension elements.
type vector []int64

// forward returns the states that follow the given ones. It divides the matrix among the current ranks of g,
// so it works with any number of them.
func forward(ctx context.Context, g *allreduce.Group, states []vector) ([]vector, error) {
	sums := make(vector, len(states)*dimension)
	next := slices.Collect(slices.Chunk(sums, dimension))
	for i, state := range states {
		multiply(next[i], state, g.Rank(), g.Size())
	}

	if err := allreduce.AllReduce(ctx, g, sums, reduce.Sum); err != nil {
		return nil, err
	}

	for i := range sums {
		sums[i] %= vocabulary
	}
	return next, nil
}

func initialState(seed int64) vector {
	state := make(vector, dimension)
	for i := range state {
		state[i] = (seed + int64(i)) % vocabulary
	}
	return state
}

// multiply adds to product the part of matrix × state that comes from the columns of one rank. It is
// a variable so that a test can make it hang.
var multiply = func(product, state vector, rank, ranks int) {
	for column := rank; column < dimension; column += ranks {
		for row := range product {
			product[row] += weight(row, column) * state[column]
		}
	}
}

// weight stands for the part of a real model that each rank loads.
func weight(row, column int) int64 { return int64((row+1)*(column+3)+row*row*column) % 17 }
