package allreducetest_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/reduce"
)

// This is the body of a test that sums the ranks of a group of three.
func ExampleRun() {
	var t *testing.T // the argument of the test function

	allreducetest.Run(t, 3, func(ctx context.Context, g *allreduce.Group) error {
		x := []int{g.Rank()}
		if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
			return err
		}
		if x[0] != 3 {
			return fmt.Errorf("sum is %d, want 3", x[0])
		}
		return nil
	})
}
