package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/ddptest"
)

func TestTrain(t *testing.T) {
	ddptest.New(t).Run(4, func(c allreduce.Config) {
		g, err := allreduce.Join(t.Context(), c)
		require.NoError(t, err)
		defer g.Close()
		got, err := train(t.Context(), g)
		require.NoError(t, err)
		assert.InDeltaSlice(t, []float64{1, 2, 3, 4, 5, 6}, got, 1e-6)
	})
}
