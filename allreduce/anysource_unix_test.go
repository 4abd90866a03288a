//go:build unix

package allreduce_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// These tests are not parallel, because the CPU time of the whole process decides whether a rank is idle.

// TestWorkerLeavesWithoutResult has a coordinator that waits for any worker, one worker that returns
// early, and another that waits for the coordinator.
func TestWorkerLeavesWithoutResult(t *testing.T) {
	test := func(t *testing.T, cfg allreduce.Config) {
		errs := runGroup(t, 3, cfg, func(ctx context.Context, g *allreduce.Group) error {
			switch g.Rank() {
			case 0:
				return allreduce.Recv(ctx, g, []int{0}, allreduce.AnySource)
			case 1:
				return nil
			default:
				return allreduce.Recv(ctx, g, []int{0}, 0)
			}
		})

		assert.NoError(t, errs[1])
		requireBlame(t, 1, allreduce.ErrPeerLeft, errs[0])
		requireBlame(t, 1, allreduce.ErrPeerLeft, errs[2])
	}

	t.Run("virtual", func(t *testing.T) { inVirtualTime(t, test) })
	t.Run("tcp", func(t *testing.T) {
		testenv.NeedTimed(t) // shows that a wait on a real transport counts as idle
		test(t, allreduce.Config{PeerTimeout: 2 * time.Second})
	})
}

// TestWorkerComputesAfterAnotherLeft is like TestWorkerLeavesWithoutResult, but the last worker computes
// while another of its goroutines waits.
func TestWorkerComputesAfterAnotherLeft(t *testing.T) {
	testenv.NeedTimed(t) // a worker that gets too little of a busy CPU looks idle

	cfg := allreduce.Config{PeerTimeout: 2 * time.Second} // a rank counts as idle after 0.5 s
	requireNoErrors(t, runGroup(t, 3, cfg, func(ctx context.Context, g *allreduce.Group) error {
		switch g.Rank() {
		case 0:
			assert.NoError(t, allreduce.Recv(ctx, g, []int{0}, allreduce.AnySource))
			return allreduce.Send(ctx, g, []int{0}, 2)
		case 1:
			return nil
		}

		stopped := make(chan error, 1)
		go func() { stopped <- allreduce.Recv(ctx, g, []int{0}, 0) }()

		// That covers several periods, and the two seconds that a query waits for the rank that has left.
		var done atomic.Bool
		time.AfterFunc(4*time.Second, func() { done.Store(true) })
		occupyCPUsUntil(&done)

		assert.NoError(t, allreduce.Send(ctx, g, []int{0}, 0))
		return <-stopped
	}))
}
