// docs/guides/testing.md quotes some of these tests.

package allreducetest_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/reduce"
)

func TestSum(t *testing.T) {
	allreducetest.Run(t, 3, func(ctx context.Context, g *allreduce.Group) error {
		x := []int{g.Rank()}
		if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
			return err
		}
		if x[0] != 0+1+2 {
			return fmt.Errorf("sum is %d, want 3", x[0])
		}
		return nil
	})
}

func TestRecovery(t *testing.T) {
	allreducetest.Run(t, 3, func(ctx context.Context, g *allreduce.Group) error {
		if err := g.Barrier(ctx); err != nil {
			return err
		}

		// Rank 2 crashes here. What it returns is ignored.
		err := g.Barrier(ctx)
		if !errors.Is(err, allreduce.ErrPeerLost) {
			return fmt.Errorf("second barrier returned %v, want ErrPeerLost", err)
		}

		survivors, err := g.Recover(ctx, err)
		if err != nil {
			return err
		}
		return survivors.Barrier(ctx)
	}, allreducetest.FailRank(2, 2))
}

func TestStraggler(t *testing.T) {
	opTimeout := allreducetest.Configure(func(c *allreduce.Config) { c.OpTimeout = time.Second })

	allreducetest.Run(t, 3, func(ctx context.Context, g *allreduce.Group) error {
		err := g.Barrier(ctx)
		if g.Rank() == 1 {
			// Its delay ends when the others have returned. They did enter the barrier,
			// so it may succeed here, before this rank learns of the timeout.
			return nil
		}
		if !errors.Is(err, allreduce.ErrTimeout) {
			return fmt.Errorf("barrier returned %v, want ErrTimeout", err)
		}
		return nil
	}, opTimeout, allreducetest.DelayRank(1, 1, time.Minute))
}

func TestOwnJoin(t *testing.T) {
	cluster := allreducetest.NewCluster(t)
	cluster.Run(2, func(ctx context.Context, config allreduce.Config) error {
		g, err := allreduce.Join(ctx, config) // or ddp.Join(ctx, ddp.Config{Group: config})
		if err != nil {
			return err
		}
		return g.Barrier(ctx) // the cluster closes g and checks the result
	})
}
