package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// A plannedCall is a collective on n elements. In most of them, some ranks only send and others only receive.
type plannedCall struct {
	collective allreduce.Collective
	n, root    int
}

func randomCall(rnd *rand.Rand, ranks int) plannedCall {
	collectives := []allreduce.Collective{
		allreduce.CollectiveBroadcast, allreduce.CollectiveReduce, allreduce.CollectiveScan, allreduce.CollectiveAllReduce,
	}
	c := plannedCall{
		collective: collectives[rnd.IntN(len(collectives))],
		n:          []int{12, 1200, 30_000}[rnd.IntN(3)],
	}
	if schedule.Collective(c.collective).Rooted() {
		c.root = rnd.IntN(ranks)
	}
	return c
}

func requestsFor(calls ...plannedCall) (requests []allreduce.Request) {
	for _, c := range calls {
		x := make([]float32, c.n)
		r := allreduce.ReduceRequest(x, x, reduce.Sum, c.root)
		r.Collective = c.collective
		if !schedule.Collective(c.collective).Reduces() {
			r = allreduce.BroadcastRequest(x, x, c.root)
		}
		requests = append(requests, r)
	}
	return requests
}

// doAll runs requests as blocking calls. That also opens their connections, without which they would not overlap.
func doAll(ctx context.Context, g *allreduce.Group, requests []allreduce.Request) error {
	for _, r := range requests {
		if err := g.Do(ctx, r); err != nil {
			return err
		}
	}
	return nil
}

// TestMismatchAmongStartedCalls changes one of several started calls on one rank. The later calls may pass its
// messages, and the other ranks may finish and close. Some rank must still describe both calls.
func TestMismatchAmongStartedCalls(t *testing.T) {
	seed := testenv.Seed(t)
	programs := uint64(150)
	if testing.Short() {
		programs = 15
	}

	for i := range programs {
		t.Run(fmt.Sprint("virtual/", i), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				checkStartedMismatch(t, using(virtualNetwork()), rand.New(rand.NewPCG(seed, i)))
			})
		})
	}

	// Only TCP completes a send that has no receive. Some programs stall for a second, so they run concurrently.
	var running sync.WaitGroup
	defer running.Wait()
	for i := range programs / 5 {
		running.Go(func() { checkStartedMismatch(t, using(tcpDriver()), rand.New(rand.NewPCG(seed, i))) })
	}
}

func checkStartedMismatch(t *testing.T, cfg allreduce.Config, rnd *rand.Rand) {
	hosts := [][]int{{1, 1}, {1, 1, 1}, {1, 2}, {2, 2}}[rnd.IntN(4)]
	ranks := len(fillHosts(hosts))
	calls := generate(5, func() plannedCall { return randomCall(rnd, ranks) })

	oddRank := rnd.IntN(ranks)
	oddCalls := slices.Clone(calls)
	for position := 1 + rnd.IntN(2); slices.Equal(oddCalls, calls); {
		oddCalls[position] = randomCall(rnd, ranks)
	}

	errs := runOnHosts(t, hosts, cfg, func(ctx context.Context, g *allreduce.Group) error {
		if err := doAll(ctx, g, requestsFor(slices.Concat(calls, oddCalls)...)); err != nil {
			return err
		}

		own := calls
		if g.Rank() == oddRank {
			own = oddCalls
		}
		return errors.Join(startAndWaitForAll(ctx, g, requestsFor(own...)), g.Close())
	})

	err := errors.Join(errs...)
	program := fmt.Sprintf("hosts %v call %v, but rank %d calls %v", hosts, calls, oddRank, oddCalls)
	assert.ErrorIs(t, err, allreduce.ErrMismatch, program)
	assert.Regexp(t, `rank \d called .* rank \d called `, err, program)
}

// TestCloseFailsOnlyLaterCalls closes rank 0 after a Broadcast. Rank 1 then starts that and another call together.
func TestCloseFailsOnlyLaterCalls(t *testing.T) {
	for _, n := range []int{4, 8 << 10} { // as steps and as a flow, within the socket's buffers
		broadcast := plannedCall{collective: allreduce.CollectiveBroadcast, n: n}
		sum := plannedCall{collective: allreduce.CollectiveAllReduce, n: 1}
		closed := make(chan struct{})

		requireNoErrors(t, runGroup(t, 2, using(tcpDriver()), func(ctx context.Context, g *allreduce.Group) error {
			requests := requestsFor(broadcast, sum)
			if g.Rank() == 0 {
				defer close(closed)
				return errors.Join(doAll(ctx, g, requests), g.Do(ctx, requests[0]), g.Close())
			}

			if err := doAll(ctx, g, requests); err != nil {
				return err
			}
			<-closed
			started, err := startAll(ctx, g, requests)
			if err != nil {
				return err
			}
			assert.NoError(t, started[0].Wait(ctx), "%d elements", n)
			assert.ErrorIs(t, started[1].Wait(ctx), allreduce.ErrPeerLeft)
			return nil
		}))
	}
}
