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
		stage, got, err := train(ctx, g)
		if err != nil {
			return err
		}

		wantByStage := []float64{1.5, 2} // a and b, from which sample computes the labels
		assert.InDelta(t, wantByStage[stage], got, 1e-4)
		return nil
	})
}
