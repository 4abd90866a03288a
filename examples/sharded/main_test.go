package main

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// serialWeights returns the weights of one process that does not use Ringo.
func serialWeights(steps int) []float64 {
	m := newModel(0, 1)
	for step := range steps {
		m.computeGradient(0, samples)
		m.adam.update(m.weights, m.gradient, step)
	}
	return m.weights
}

// launch runs a program on the given number of ranks, and returns how many have ended with the weights of one process.
func launch(t *testing.T, ranks int, o options, program func(context.Context, *ddp.Job, options) ([]float64, error),
	faults ...allreducetest.Option,
) int {
	var completed atomic.Int64
	cluster := allreducetest.NewCluster(t, append(faults, allreducetest.Timeout(testenv.HangTimeout))...)
	cluster.Run(ranks, func(ctx context.Context, group allreduce.Config) error {
		job, err := ddp.Join(ctx, ddp.Config{Group: group, NoSignals: true})
		if err != nil {
			return err
		}
		defer job.Close()

		weights, err := program(ctx, job, o)
		if errors.Is(err, ddp.ErrRanksChanged) {
			return nil
		}
		if err == nil {
			assert.InDeltaSlice(t, serialWeights(o.steps), weights, 1e-12)
			completed.Add(1)
		}
		return err
	})
	return int(completed.Load())
}

// The runs end long before the weights converge, which would hide wrong moments.
func TestMatchesOneProcess(t *testing.T) {
	random := testenv.Rand(t)
	o := options{dir: testenv.TempDir(t), killStep: -1}

	// A step has 8 operations, so each crash comes after the first checkpoint and before the end.
	crash := func(ranks int) allreducetest.Option {
		return allreducetest.FailRank(random.IntN(ranks), 80+random.IntN(100))
	}

	o.steps = 30
	assert.Equal(t, 3, launch(t, 4, o, fit, crash(4)))

	o.steps = 75
	assert.Equal(t, 0, launch(t, 3, o, train, crash(3)))
	assert.Equal(t, 5, launch(t, 5, o, fit))

	o.steps = 90
	assert.Equal(t, features+1, launch(t, features+1, o, fit))
}
