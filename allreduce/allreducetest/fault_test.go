package allreducetest_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/test/leak"
)

// The peers' contributions have already arrived when the victim resumes, but its calls must still fail.
func TestOperationsOfCrashedRankFail(t *testing.T) {
	allreducetest.Run(t, 3, func(ctx context.Context, g *allreduce.Group) error {
		err := g.Barrier(ctx)
		if g.Rank() != 1 {
			return nil
		}

		assert.ErrorIs(t, err, context.Canceled)
		assert.ErrorIs(t, allreduce.Send(context.WithoutCancel(ctx), g, []int{1}, 1), context.Canceled)
		_, err = g.Start(context.WithoutCancel(ctx), allreduce.BarrierRequest())
		assert.ErrorIs(t, err, context.Canceled)
		return nil
	}, allreducetest.FailRank(1, 1))
}

// The group is aborted before rank 1's second barrier, which must count all the same.
func TestCallOnAbortedGroupCounts(t *testing.T) {
	leak.Check(t)
	allreducetest.Run(t, 3, func(ctx context.Context, g *allreduce.Group) error {
		for range 2 {
			err := g.Barrier(ctx)
			if crashed := ctx.Err() != nil; crashed {
				return err
			}
		}

		survivors, err := g.Shrink(ctx) // left open for Run to close
		if err != nil {
			return err
		}
		assert.Equal(t, 1, survivors.Size())
		return nil
	}, allreducetest.FailRank(2, 1), allreducetest.FailRank(1, 2))
}

// The collectives that were started before the crash complete, although they may still be queued.
func TestCrashAfterStartedCollective(t *testing.T) {
	allreducetest.Run(t, 3, func(ctx context.Context, g *allreduce.Group) error {
		work, err := g.Start(ctx, allreduce.BarrierRequest())
		if err != nil {
			return err
		}
		err = g.Barrier(ctx) // rank 1 crashes in it
		if g.Rank() == 1 {
			return err
		}
		return work.Wait(ctx)
	}, allreducetest.FailRank(1, 2))
}

// The crash waits for rank 1 to call the barrier, while rank 1 waits for the message.
func TestCrashThatPeerWaitsFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == 1 {
				assert.ErrorIs(t, allreduce.Recv(ctx, g, []int{0}, 0), allreduce.ErrPeerLost)
				return nil
			}

			if _, err := g.Start(ctx, allreduce.BarrierRequest()); err != nil {
				return err
			}
			return allreduce.Send(ctx, g, []int{1}, 1)
		}, allreducetest.FailRank(0, 2), allreducetest.InProcess())
	})
}

func TestAllRanksCrash(t *testing.T) {
	message := failureOf(t, barrier, allreducetest.FailRank(0, 1), allreducetest.FailRank(1, 1), allreducetest.FailRank(2, 1))
	assert.Contains(t, message, "crashed every rank")
}

func TestCrashedRankPanics(t *testing.T) {
	message := failureOf(t, func(ctx context.Context, g *allreduce.Group) error {
		if err := g.Barrier(ctx); err != nil && g.Rank() == 1 {
			panic("bad cleanup")
		}
		return nil
	}, allreducetest.FailRank(1, 1))
	assert.Contains(t, message, "after FailRank(1, 1), rank 1 failed: panic: bad cleanup")
}
