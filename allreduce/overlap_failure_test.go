package allreduce_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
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
