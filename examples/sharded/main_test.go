package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
)

func TestTrain(t *testing.T) {
	allreducetest.Run(t, 4, func(ctx context.Context, g *allreduce.Group) error {
		got, err := train(ctx, g)
		if err != nil {
			return err
		}

		assert.InDeltaSlice(t, []float64{1, 2, 3, 4, 5, 6}, got, 1e-6)
		return nil
	})
}
