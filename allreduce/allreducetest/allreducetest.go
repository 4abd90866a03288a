// Package allreducetest tests distributed code under plain "go test".
//
// [Run] forms a group whose ranks are goroutines of the test. They use the real library and talk over
// loopback TCP, so the test needs no launcher, no root and no fixed port:
//
//	func TestSum(t *testing.T) {
//		allreducetest.Run(t, 3, func(ctx context.Context, g *allreduce.Group) error {
//			x := []int{g.Rank()}
//			if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
//				return err
//			}
//			if x[0] != 3 {
//				return fmt.Errorf("sum is %d, want 3", x[0])
//			}
//			return nil
//		})
//	}
//
// If a rank fails or hangs, the test stops the other ranks and fails with a message that names it.
// [FailRank] and [DelayRank] inject faults. A [Cluster] runs code that calls allreduce.Join itself, and
// can start ranks while others are running. See docs/guides/testing.md for a guide.
//
// Unlike the processes of a real job, the ranks share their package-level variables. They ignore
// the RINGO_* environment variables, except those for diagnostic output; use [Configure] instead.
package allreducetest

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/ringo-ccl/ringo/allreduce"
)

// Run forms a group of n ranks, calls f concurrently on all of them, and returns when all calls have
// returned. It closes g, and the groups derived from it, after f returns. It must be called on the
// goroutine that runs the test, and works in parallel tests. Config.Spares needs a [Cluster].
//
// A rank fails if f returns an error, panics or calls t.Fatal. Run then cancels ctx on all ranks, reports
// the rank and stops the test like t.Fatal. It does the same if the ranks hang; see [Timeout]. A test
// that expects an error should check it in f and return nil.
//
// Some mismatched calls are reported only by Close. If f closes a group itself, it must check that error.
func Run(t testing.TB, n int, f func(ctx context.Context, g *allreduce.Group) error, options ...Option) {
	t.Helper()

	// A rank that aborts the group at once must not make a slower rank's Join fail, so f starts
	// only when all ranks have joined.
	var joined atomic.Int64
	allJoined := make(chan struct{})

	cluster := NewCluster(t, options...)
	cluster.Run(n, func(ctx context.Context, config allreduce.Config) error {
		if config.Spares > 0 { // a spare would stay in Join, and f would never start
			return fmt.Errorf("Config.Spares is %d, want 0 in Run; use NewCluster to test spares", config.Spares)
		}

		g, err := allreduce.Join(ctx, config) // the cluster closes g, after it has recorded the result
		if err != nil {
			return err
		}

		if joined.Add(1) == int64(n) {
			close(allJoined)
		}
		select {
		case <-allJoined:
			return f(ctx, g)
		case <-ctx.Done():
			return ctx.Err()
		}
	})
}
