package ddp

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// A descent takes one step with a gradient that is zero except in its first element.
type descent struct {
	initial, gradient float64
	moves             bool // the update puts the weights into a new array
	asParts           bool // each of two ranks has half of the weights
	others            Tensors
}

const descentElements = 4

// run returns the result of the checkpoint after the step.
func (d descent) run(ctx context.Context, j *Job, dir string, reducer *Reducer[float64]) error {
	first, end := 0, descentElements
	if d.asParts {
		first, end = partition(descentElements, j.Rank(), j.Size())
	}
	weights := slices.Repeat([]float64{d.initial}, end-first)
	state := append(Tensors{NewTensor("weights", weights)}, d.others...)
	if d.asParts {
		state[0] = state[0].Part(first, descentElements)
	}

	if err := errors.Join(j.Resume(ctx, dir, &state), j.Checkpoint(ctx, &state), j.Next(ctx, &state)); err != nil {
		return err
	}
	_, err := reducer.Run(ctx, func() error {
		reducer.Begin(ctx, 1)
		reducer.Ready(0, []float64{d.gradient, 0, 0, 0})
		return nil
	})
	if err != nil {
		return err
	}

	if d.moves {
		weights = slices.Clone(weights)
	}
	for i, mean := range reducer.Mean(0)[first:end] {
		weights[i] -= 0.01 * mean
	}
	return j.Checkpoint(ctx, &state)
}

func TestCheckpointOfStaleTensor(t *testing.T) {
	for name, d := range map[string]descent{
		"in place":             {gradient: 1},
		"moves":                {gradient: 1, moves: true},
		"small gradient moves": {gradient: 1e-30, moves: true},
		"has converged":        {initial: 3, gradient: 1e-15},
		"idle counters":        {gradient: 1, others: Tensors{NewTensor("counters", make([]int64, descentElements))}},
		"one part changes":     {gradient: 1, asParts: true},
		"parts move":           {gradient: 1, asParts: true, moves: true},
	} {
		t.Run(name, func(t *testing.T) {
			dir := testenv.TempDir(t)
			newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
				err := d.run(ctx, j, dir, newReducer[float64](t, j, descentElements))
				if !d.moves {
					assert.NoError(t, err)
					return
				}
				assert.ErrorIs(t, err, allreduce.ErrInvalid)
				assert.Regexp(t, `tensor "weights" .* implement ddp.State`, err)
			})

			if d.moves {
				assert.Len(t, readDir(t, dir), 1)
				assert.Regexp(t, `-0\.(zip|sharded)$`, latestCheckpoint(t, dir))
			}
		})
	}
}

// The program keeps its reducer when it divides its tensors anew.
func TestStaleTensorAfterRanksChanged(t *testing.T) {
	dir := testenv.TempDir(t)
	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		d := descent{gradient: 1, asParts: true, moves: true}
		reducer := newReducer[float64](t, j, descentElements)
		require.ErrorIs(t, d.run(ctx, j, dir, reducer), allreduce.ErrInvalid)

		err := j.Do(ctx, func(g *allreduce.Group) error {
			if g.Rank() == 1 {
				return errCrashed
			}
			return nil
		})
		if !errors.Is(err, errCrashed) {
			require.ErrorIs(t, err, ErrRanksChanged)
			assert.ErrorContains(t, d.run(ctx, j, dir, reducer), "has not changed")
		}
	})
}
