package allreduce_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/internal/testhook"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// TestMismatchBehindOtherCalls checks that the error describes both calls, even if the only message between them
// does not fit its receive.
func TestMismatchBehindOtherCalls(t *testing.T) {
	for _, lengths := range [][2]int{{100, 10}, {10, 100}, {100, 20_000}, {20_000, 100}} {
		onSlowNetwork(t, []int{1, 1}, "", func(ctx context.Context, g *allreduce.Group) error {
			if err := g.Barrier(ctx); err != nil { // connects
				return err
			}

			x := make([]float32, lengths[g.Rank()])
			err := startAndWaitForAll(ctx, g, []allreduce.Request{
				allreduce.AllReduceRequest([]int32{0}, []int32{1}, reduce.Sum),
				allreduce.BroadcastRequest(x, x, 0),
				allreduce.BarrierRequest(),
			})
			assert.ErrorIs(t, err, allreduce.ErrMismatch)
			for rank, n := range lengths {
				assert.ErrorContains(t, err, fmt.Sprintf("rank %d called broadcast #3 of %d float32", rank, n))
			}
			return nil
		})
	}
}

// TestMismatchSparesEarlierCallWithinHost lets the messages of a matching call and of a later, mismatched one arrive before
// rank 0 waits for either.
func TestMismatchSparesEarlierCallWithinHost(t *testing.T) {
	c := using(inproc.NewNetwork(inproc.Config{}))
	testhook.SetHandoffDelay(&c, time.Hour)
	sent := make(chan struct{})

	runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
		x, y := make([]byte, 1), make([]byte, 1+g.Rank())
		if g.Rank() == 1 {
			assert.NoError(t, allreduce.Broadcast(ctx, g, x, 1))
			assert.NoError(t, allreduce.Broadcast(ctx, g, y, 1))
			close(sent)
			<-g.Done()
			return nil
		}

		<-sent
		matching, err := g.Start(ctx, allreduce.BroadcastRequest(x, x, 1))
		assert.NoError(t, err)
		mismatched, err := g.Start(ctx, allreduce.BroadcastRequest(y, y, 1))
		assert.NoError(t, err)

		assert.NoError(t, matching.Wait(ctx))
		assert.ErrorIs(t, mismatched.Wait(ctx), allreduce.ErrMismatch)
		return nil
	})
}
