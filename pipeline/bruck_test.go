package pipeline_test

import (
	"math/bits"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestBruck checks that large groups reduce small inputs in rank order over O(log n)
// connections per rank, as the message size grows and shrinks.
func TestBruck(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	// 33 is the smallest such group. With 64, a power of two, the allgather uses recursive doubling.
	for _, ranks := range []int{33, 50, 64} {
		g := newUnconnectedGroup(t, ranks, pipeline.Config{WorldSize: ranks}, 1, nil)

		// 64 inputs of 4000 elements are just within program.MaxBruckBytes.
		for _, count := range []int{1, 0, 1000, 4000, 3} {
			checkFlatAllReduce(t, g, count)
			checkFlatAllGather(t, g, count)
		}

		// In each round, a rank sends to one peer and receives from another.
		rounds := bits.Len(uint(ranks - 1))
		for rank, c := range g.connectors {
			assert.LessOrEqual(t, len(c.peers), 2*rounds, "rank %d of %d", rank, ranks)
		}
	}
}

func checkFlatAllReduce(t *testing.T, g *testGroup, count int) {
	ranks := len(g.runners)
	plan := planOf(schedule.AllReduce, "flat", ranks)
	src := sources(ranks, count)
	dst := zeros(ranks, count)
	sum := rankSum(src)

	g.run(plan, reduce.Sum, count, dst, src)
	for rank := range dst {
		assert.True(t, reducetest.SameBits(sum, dst[rank]), "rank %d of %d: wrong sum, count %d", rank, ranks, count)
	}

	g.run(plan, reduce.Sum, count, src, src)
	assert.True(t, reducetest.SameBits(sum, src[ranks-1]), "%d ranks: wrong in-place sum, count %d", ranks, count)
}

func checkFlatAllGather(t *testing.T, g *testGroup, count int) {
	ranks := len(g.runners)
	src := sources(ranks, count)
	dst := zeros(ranks, count*ranks)

	g.run(planOf(schedule.AllGather, "flat", ranks), reduce.Sum, count, dst, src)
	want := slices.Concat(src...)
	for rank := range dst {
		assert.True(t, reducetest.SameBits(want, dst[rank]), "rank %d of %d: wrong AllGather result", rank, ranks)
	}
}
