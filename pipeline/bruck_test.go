package pipeline_test

import (
	"math/bits"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestEagerBruck checks that large groups reduce small inputs in rank order over O(log n)
// connections per rank, as the message size grows and shrinks.
func TestEagerBruck(t *testing.T) {
	leak.Check(t)
	for _, ranks := range []int{33, 50, 64} {
		g := newUnconnectedGroup(t, ranks, pipeline.Config{WorldSize: ranks}, 1, nil)
		for _, count := range []int{1, 0, 1000, 4000, 3} {
			src := sources(ranks, count)
			sum := rankSum(src, count)
			dst := buffers(ranks, count)
			noErrors(t, g.run(planOf(schedule.AllReduce, "flat", ranks), reduce.Sum, count, dst, src, false))
			for rank := range dst {
				assert.True(t, reducetest.SameBits(sum, dst[rank]), "rank %d of %d: wrong sum, count %d", rank, ranks, count)
			}
			noErrors(t, g.run(planOf(schedule.AllReduce, "flat", ranks), reduce.Sum, count, src, src, true))
			assert.True(t, reducetest.SameBits(sum, src[ranks-1]), "%d ranks: wrong in-place sum, count %d", ranks, count)

			src, dst = sources(ranks, count), buffers(ranks, count*ranks)
			noErrors(t, g.run(planOf(schedule.AllGather, "flat", ranks), reduce.Sum, count, dst, src, false))
			for rank := range dst {
				assert.True(t, reducetest.SameBits(slices.Concat(src...), dst[rank]),
					"rank %d of %d: wrong AllGather result", rank, ranks)
			}

			perRank := count / ranks
			src, dst = sources(ranks, perRank*ranks), buffers(ranks, perRank)
			noErrors(t, g.run(planOf(schedule.ReduceScatter, "flat", ranks), reduce.Sum, perRank, dst, src, false))
			assert.True(t, reducetest.SameBits(rankSum(src, perRank*ranks), slices.Concat(dst...)),
				"%d ranks: wrong ReduceScatter result, count %d", ranks, perRank)
		}
		for rank, c := range g.connectors {
			assert.LessOrEqual(t, len(c.peers), 2*bits.Len(uint(ranks-1)), "rank %d of %d", rank, ranks)
		}
	}
}
