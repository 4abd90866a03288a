package ddp

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestEpochVisitsEverySampleOnce(t *testing.T) {
	random := testenv.Rand(t)
	for _, n := range []int{1, 2, 3, 16, 17, 1000} {
		s, err := NewSampler(n, 1+random.IntN(20), random.Uint64())
		require.NoError(t, err)

		// Each step of the second epoch is divided among a different number of ranks.
		visits := make([]int, n)
		for step := s.StepsPerEpoch(); step < 2*s.StepsPerEpoch(); step++ {
			var batch []int
			ranks := 1 + random.IntN(5)
			for rank := range ranks {
				batch = append(batch, s.Shard(&Job{step: step, shard: rank, shards: ranks})...)
			}
			assert.Equal(t, s.Batch(step), batch)

			for _, i := range batch {
				visits[i]++
			}
		}
		assert.Equal(t, slices.Repeat([]int{1}, n), visits)
	}

	_, err := NewSampler(0, 1, 0)
	assert.Error(t, err)
}

// The 24,000 epochs must use each of the 4! orders of four samples about equally often.
func TestOrdersAreUniform(t *testing.T) {
	counts := map[[4]int]int{}
	for seed := range uint64(100) {
		s, err := NewSampler(4, 4, seed)
		require.NoError(t, err)
		for epoch := range 240 {
			counts[[4]int(s.Batch(epoch))]++
		}
	}

	assert.Len(t, counts, 24)
	for order, count := range counts {
		assert.InDelta(t, 1000, count, 130, "%v", order) // four standard deviations
	}
}
