package pipeline_test

import (
	"math/bits"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/reducetest"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestEagerBruck: many ranks add short messages in rank order over few connections each, whatever their
// number and whatever length came before.
func TestEagerBruck(t *testing.T) {
	leak.Check(t)
	for _, ranks := range []int{33, 50, 64} {
		r := newUnconnectedGroup(t, ranks, pipeline.Config{WorldSize: ranks}, 1, nil)
		for _, count := range []int{1, 0, 1000, 4000, 3} {
			src := sources(ranks, count)
			sum := rankSum(src, count)
			dst := buffers(ranks, count)
			noErrors(t, r.run(schedule.Flat(ranks), reduce.Sum, count, dst, src, false))
			for rank := range dst {
				assert.True(t, reducetest.SameBits(sum, dst[rank]), "rank %d of %d has another sum of %d", rank, ranks, count)
			}
			noErrors(t, r.run(schedule.Flat(ranks), reduce.Sum, count, src, src, true))
			assert.True(t, reducetest.SameBits(sum, src[ranks-1]), "%d ranks have another sum of %d in place", ranks, count)

			src, dst = sources(ranks, count), buffers(ranks, count*ranks)
			noErrors(t, r.run(schedule.FlatAllGather(ranks), reduce.Sum, count, dst, src, false))
			for rank := range dst {
				assert.True(t, reducetest.SameBits(slices.Concat(src...), dst[rank]), "rank %d of %d has gathered something else", rank, ranks)
			}

			each := count / ranks
			src, dst = sources(ranks, each*ranks), buffers(ranks, each)
			noErrors(t, r.run(schedule.FlatReduceScatter(ranks), reduce.Sum, each, dst, src, false))
			assert.True(t, reducetest.SameBits(rankSum(src, each*ranks), slices.Concat(dst...)), "%d ranks have other blocks of %d", ranks, each)
		}
		for rank, c := range r.connectors {
			assert.LessOrEqual(t, len(c.peers), 2*bits.Len(uint(ranks-1)), "rank %d of %d", rank, ranks)
		}
	}
}
