package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
)

func TestTrain(t *testing.T) {
	allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
		got, err := train(ctx, g)
		if err != nil {
			return err
		}

		assert.InDelta(t, []float64{1.5, 2}[g.Rank()], got, 1e-4)
		return nil
	})
}
