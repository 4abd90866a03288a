// docs/guides/tutorial.md quotes this file.

package allreducetest_test

import (
	"context"
	"errors"
	"log"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/reduce"
)

func TestTutorialCollectives(t *testing.T) {
	allreducetest.Run(t, 3, func(ctx context.Context, g *allreduce.Group) error {
		weights := []float64{1, float64(2 + g.Rank())}
		if err := allreduce.Broadcast(ctx, g, weights, 0); err != nil {
			return err
		}

		gradient, err := allreduce.Alloc[float64](g, len(weights))
		if err != nil {
			return err
		}
		defer allreduce.Free(g, gradient)
		copy(gradient, weights)

		work, err := g.Start(ctx, allreduce.AllReduceRequest(gradient, gradient, reduce.Sum))
		if err != nil {
			return err
		}
		// Load the next batch here. Do not access gradient.
		if err := work.Wait(ctx); err != nil {
			return err
		}
		assert.Equal(t, []float64{3, 6}, gradient)

		sum, err := g.Prepare(allreduce.AllReduceRequest(gradient, gradient, reduce.Sum))
		if err != nil {
			return err
		}
		defer sum.Close()

		err = sum.Run(ctx)
		assert.Equal(t, []float64{9, 18}, gradient)
		return err
	})
}

func TestTutorialPairs(t *testing.T) {
	allreducetest.Run(t, 3, func(ctx context.Context, g *allreduce.Group) (err error) {
		weights := make([]float64, 1<<17) // too large for a buffered send

		pair, err := g.Split(ctx, g.Rank()/2, g.Rank())
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, pair.Close()) }()

		if pair.Size() == 2 {
			peer := 1 - pair.Rank()
			theirs := make([]float64, len(weights))
			swap := allreduce.Batch(allreduce.SendRequest(weights, peer), allreduce.RecvRequest(theirs, peer))
			if err := pair.Do(ctx, swap); err != nil {
				return err
			}
		}
		return nil
	})
}

func TestTutorialFailure(t *testing.T) {
	allreducetest.Run(t, 3, func(ctx context.Context, g *allreduce.Group) error {
		var failure *allreduce.RankError
		if err := g.Barrier(ctx); errors.As(err, &failure) {
			log.Printf("rank %d on %s failed: %v", failure.LaunchRank, failure.Host, failure.Err)
		}

		if failure == nil || failure.LaunchRank != 2 {
			return errors.New("the error does not name rank 2")
		}
		return nil
	}, allreducetest.FailRank(2, 1))
}
