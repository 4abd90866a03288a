package allreduce_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/internal/testhook"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// afterLoss returns a configuration for TCP in which every rank paces its sends.
func afterLoss() allreduce.Config {
	c := using(tcpDriver())
	testhook.ReportLoss(&c)
	return c
}

// TestPacedCallsWithCounts runs GatherV and AllToAllV with blocks on both sides of every credit limit.
func TestPacedCallsWithCounts(t *testing.T) {
	const ranks = 5
	seed := testenv.Seed(t)
	requireNoErrors(t, runOnHosts(t, []int{1, 2, 1, 1}, afterLoss(), func(ctx context.Context, g *allreduce.Group) error {
		rng := rand.New(rand.NewPCG(seed, 0))
		for range 4 {
			counts := generate(ranks, func() []int {
				return generate(ranks, func() int { return pick(rng, 0, 1, 1<<10, 1<<10+1, 9_001, 70_001) })
			})
			block := func(from, to int) []int64 {
				x := make([]int64, counts[from][to])
				for i := range x {
					x[i] = int64(i*ranks*ranks + from*ranks + to)
				}
				return x
			}

			var src, want []int64
			var recvCounts, gatherCounts []int
			root := rng.IntN(ranks)
			for peer := range ranks {
				src = append(src, block(g.Rank(), peer)...)
				want = append(want, block(peer, g.Rank())...)
				recvCounts = append(recvCounts, counts[peer][g.Rank()])
				gatherCounts = append(gatherCounts, counts[peer][root])
			}

			exchanged := make([]int64, len(want))
			var gathered []int64
			if g.Rank() == root {
				gathered = make([]int64, len(want))
			}
			err := startAndWaitForAll(ctx, g, []allreduce.Request{
				allreduce.AllToAllVRequest(exchanged, src, counts[g.Rank()], recvCounts),
				allreduce.GatherVRequest(gathered, block(g.Rank(), root), gatherCounts, root),
			})

			element := func(i int) int { return int(want[i]) }
			err = errors.Join(err, checkElements("alltoallv", exchanged, element), checkElements("gatherv", gathered, element))
			if err != nil {
				return err
			}
		}
		return nil
	}))
}

// TestMismatchInPacedCalls lets rank 1 make another call than the others, so that acknowledgments fail to arrive.
func TestMismatchInPacedCalls(t *testing.T) {
	const ranks, n = 3, 50_000
	gather := func(n, root int) allreduce.Request {
		return allreduce.GatherRequest(make([]float32, ranks*n), make([]float32, n), root)
	}
	allToAll := func() allreduce.Request {
		return allreduce.AllToAllRequest(make([]float32, ranks*n), make([]float32, ranks*n))
	}
	oddCalls := map[string]allreduce.Request{
		"itself as the root": gather(n, 1),
		"another root":       gather(n, 2),
		"count":              gather(n+1, 0),
		"small count":        gather(1, 0),
		"alltoall":           allToAll(),
		"reduce":             allreduce.ReduceRequest(nil, make([]float32, n), reduce.Sum, 0),
	}

	for name, odd := range oddCalls {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			errs := runOnHosts(t, []int{1, 1, 1}, afterLoss(), func(ctx context.Context, g *allreduce.Group) error {
				call := gather(n, 0)
				if g.Rank() == 1 {
					call = odd
				}
				return doAll(ctx, g, []allreduce.Request{allToAll(), call, allreduce.BarrierRequest()})
			})
			for rank, err := range errs {
				assert.ErrorIs(t, err, allreduce.ErrMismatch, "rank %d", rank)
			}
		})
	}
}
