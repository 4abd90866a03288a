package allreduce_test

// A mismatch goes unnoticed only if a send can complete before its receive begins. The network of virtual time has no
// buffers, so most of these tests use TCP. None of them depends on how long a call takes.

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// broadcast makes rank call Broadcast the given number of times. The calls have different lengths, and wait for no peer
// if rank is their root.
func (c *cluster) broadcast(rank, root, calls int) error {
	for i := range calls {
		if err := allreduce.Broadcast(c.t.Context(), c.groups[rank], make([]int32, 1+i%3), root); err != nil {
			return err
		}
	}
	return nil
}

// broadcastAsRoot lets each of ranks take itself for the root of one call. Nothing is received, so nothing is compared.
func (c *cluster) broadcastAsRoot(ranks ...int) {
	c.requireOn(func(rank int) error { return c.broadcast(rank, rank, 1) }, ranks...)
}

func assertMismatch(t *testing.T, text string, errs ...error) {
	t.Helper()
	for _, err := range errs {
		assert.ErrorIs(t, err, allreduce.ErrMismatch)
		assert.ErrorContains(t, err, text)
	}
}

func TestShrinkReportsMismatch(t *testing.T) {
	const want = "rank 0 called broadcast #1 of 1 int32 with root 0, rank 1 called broadcast #1 of 1 int32 with root 1"
	recoverAfterCrash := func(c *cluster, rank int) error {
		_, err := c.groups[rank].Recover(c.t.Context(), allreduce.ErrPeerLost)
		return err
	}

	for name, replace := range map[string]func(*cluster, int) error{"Shrink": (*cluster).shrink, "Recover": recoverAfterCrash} {
		t.Run(name, func(t *testing.T) {
			cfg := using(tcpDriver())
			cfg.MinSize = 3 // the error must not wait for a replacement
			c := newCluster(t, 3, cfg)
			c.broadcastAsRoot(0, 1)
			c.crash(2)

			for range 2 { // a second attempt must not get past the mismatch
				assertMismatch(t, want, c.on(func(rank int) error { return replace(c, rank) }, 0, 1)...)
			}
		})
	}
}

// The first rank that closes has nobody to compare itself with.
func TestShrinkComparesWithClosedRank(t *testing.T) {
	c := newCluster(t, 2, using(tcpDriver()))
	c.broadcastAsRoot(0, 1)
	require.NoError(t, c.groups[1].Close())
	assertMismatch(t, "they differ in the root", c.shrink(0))
}

func TestShrinkFindsOldMismatch(t *testing.T) {
	c := newCluster(t, 3, withAlgorithm(using(tcpDriver()), "flat"))
	c.broadcastAsRoot(0, 1)
	c.requireOn(func(rank int) error {
		for range 600 + 5*rank {
			if err := allreduce.Gather(t.Context(), c.groups[rank], nil, []int32{1}, 2); err != nil {
				return err
			}
		}
		return nil
	}, 0, 1)

	errs := c.on(func(rank int) error { return c.shrinkExcluding(rank, 2) }, 0, 1)
	assertMismatch(t, "ranks 0 and 1 differ in one of their first 601 collectives", errs...)
}

// A collective that is running in another goroutine neither holds up Shrink nor keeps it from comparing.
func TestShrinkComparesWhileCollectiveWaits(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 4, withAlgorithm(cfg, "flat"))
		waiting := make(chan error)
		for rank := range 2 {
			go func() { waiting <- c.broadcast(rank, 2+rank, 1) }()
		}
		synctest.Wait()

		errs := c.on(func(rank int) error { return c.shrinkExcluding(rank, 2, 3) }, 0, 1)
		assertMismatch(t, "they differ in the root", errs...)
		assert.Error(t, <-waiting)
		assert.Error(t, <-waiting)
	})
}

func TestShrinkAcceptsRanksThatAreAhead(t *testing.T) {
	for _, lead := range []int{1, 7, 500, 501} {
		t.Run(fmt.Sprint(lead, " calls"), func(t *testing.T) {
			c := newCluster(t, 2, using(tcpDriver()))
			c.requireOn(func(rank int) error { return checkBasicCollectives(t.Context(), c.groups[rank]) }, 0, 1)
			require.NoError(t, c.broadcast(0, 0, lead))

			c.requireOn(c.shrink, 0, 1)
			c.requireOn(c.barrier, 0, 1)
		})
	}

	t.Run("a call with counts", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
			c := newCluster(t, 2, cfg)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			err := allreduce.ReduceScatterV(ctx, c.groups[0], make([]int32, 1), make([]int32, 3), []int{1, 2}, reduce.Sum)
			require.ErrorIs(t, err, context.DeadlineExceeded)

			c.requireOn(c.shrink, 0, 1)
			c.requireOn(c.barrier, 0, 1)
		})
	})
}
