package main

import (
	"context"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// The model is one square matrix of integers. Each step multiplies the state by it, and the first
// element of the new state is the next token.
const (
	dimension  = 64
	vocabulary = 251
)

// A request has a fixed size and no pointers, so Broadcast can send it.
type request struct {
	Seed  int64
	Steps int
}

// generate runs req on one rank of lane, and returns the tokens. If ctx is done on any rank, all ranks
// stop after the same step, and the lane remains usable.
func (s *server) generate(ctx context.Context, lane *allreduce.Group, req request) ([]int64, error) {
	state := initialState(req.Seed)
	sums := make([]int64, dimension+1)
	product, stop := sums[:dimension], &sums[dimension]

	var tokens []int64
	for range req.Steps {
		multiply(product, state, lane.Rank(), lane.Size())
		if ctx.Err() != nil {
			*stop = 1
		}

		callCtx, cancel := s.callContext(ctx)
		err := allreduce.AllReduce(callCtx, lane, sums, reduce.Sum)
		cancel()
		if err != nil {
			return nil, err
		}
		if *stop > 0 {
			break
		}

		for i := range state {
			state[i] = product[i] % vocabulary
		}
		tokens = append(tokens, state[0])
	}
	return tokens, nil
}

// callContext returns the context for one collective. It ignores the cancellation of ctx, which would
// abort the lane on all ranks.
func (s *server) callContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), s.timeout)
}

func initialState(seed int64) []int64 {
	state := make([]int64, dimension)
	for i := range state {
		state[i] = (seed + int64(i)) % vocabulary
	}
	return state
}

// multiply stores in product the part of matrix × state that comes from the columns of one rank. It is
// a variable so that a test can make it hang.
var multiply = func(product, state []int64, rank, ranks int) {
	clear(product)
	for column := rank; column < dimension; column += ranks {
		for row := range product {
			product[row] += weight(row, column) * state[column]
		}
	}
}

// weight stands for the part of a real model that each rank loads.
func weight(row, column int) int64 { return int64((row+1)*(column+3)+row*row*column) % 17 }
