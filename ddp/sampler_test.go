package ddp

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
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

func TestMismatchedSamplers(t *testing.T) {
	same := Sampler{samples: 10, batchSize: 4, seed: 1}
	for want, other := range map[string][]Sampler{
		"10 samples in batches of 4 with seed 2, but":       {{samples: 10, batchSize: 4, seed: 2}},
		"11 samples in batches of 4 with seed 1, but":       {{samples: 11, batchSize: 4, seed: 1}},
		"10 samples in batches of 5 with seed 1, but":       {{samples: 10, batchSize: 5, seed: 1}},
		"10 samples in batches of 4 with seed 1 and 1 more": {{samples: 9, batchSize: 4}, same},
	} {
		newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
			r := newReducer[float32](t, j, 1)
			require.NoError(t, j.Next(ctx, Tensors{}))

			samplers := []Sampler{same}
			if j.Rank() == 1 {
				samplers = other
			}
			for _, s := range samplers {
				s.Shard(j)
			}

			r.Begin(ctx, 1)
			r.Ready(0, nil)
			_, err := r.Wait()
			assert.ErrorIs(t, err, allreduce.ErrMismatch)
			assert.ErrorContains(t, err, "rank 1 has a sampler of "+want)
			assert.ErrorContains(t, err, "use the same seed")
		})
	}
}

// The 24,000 epochs must use each of the 4! orders of four samples about equally often.
func TestOrdersAreUniform(t *testing.T) {
	testenv.Long(t)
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

// The tensor never changes, but it holds no weights that could have moved.
func TestSamplerTensorIsNotStale(t *testing.T) {
	s, err := NewSampler(4, 4, 1)
	require.NoError(t, err)
	tensors := []Tensor{s.Tensor(), NewTensor("first half", make([]float32, 2)), NewTensor("second half", make([]float32, 2))}

	w := viewWatch{initial: []uint32{0, 1, 2}, least: make([]float64, 3), gradients: []watchedGradient{{bytes: 16, largest: 1}}}
	assert.Contains(t, w.findStale(tensors, w.initial), "first half")
}
