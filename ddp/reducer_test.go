package ddp

import (
	"context"
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestSameBitsAsSerialSum(t *testing.T) {
	random, sizes := testenv.Rand(t), []int{3, 0, 40_000, 1, 517, 0}
	for _, ranks := range []int{2, 4} {
		gradients, orders, want := make([][][]float32, ranks), make([][]int, ranks), make([][]float32, len(sizes))
		for i, size := range sizes {
			want[i] = make([]float32, size)
			for rank := range ranks {
				x := make([]float32, size)
				for k := range x {
					x[k] = float32(random.NormFloat64())
					want[i][k] += x[k]
				}
				gradients[rank], orders[rank] = append(gradients[rank], x), random.Perm(len(sizes))
			}
			for k := range want[i] {
				want[i][k] /= float32(ranks)
			}
		}
		for _, bucketBytes := range []int{1, 4000, 0} {
			newCluster(t, Config{BucketBytes: bucketBytes}).run(ranks, func(ctx context.Context, j *Job) {
				r := newReducer[float32](t, j, sizes...)
				require.NoError(t, j.Next(ctx, Tensors{}))
				r.Begin(ctx, 7)
				for _, i := range orders[j.Rank()] {
					r.Ready(i, gradients[j.Rank()][i])
				}
				_, err := r.Wait()
				require.NoError(t, err)
				for i := range sizes {
					assert.True(t, slices.Equal(want[i], r.Mean(i)), "%d ranks, buckets of %d, gradient %d", ranks, bucketBytes, i)
				}
			})
		}
	}
}

func TestWeightedMean(t *testing.T) {
	t.Run("float32", testWeightedMean[float32])
	t.Run("float64", testWeightedMean[float64])
}

func testWeightedMean[T Float](t *testing.T) {
	for bfloat16, third := range map[bool]T{false: 1.0 / 3, true: 0.333984375} {
		newCluster(t, Config{BFloat16: bfloat16, BucketBytes: 1}).run(3, func(ctx context.Context, j *Job) {
			r := newReducer[T](t, j, 1, 1, 1)
			check := func(samples int, want ...T) {
				got, err := r.Wait()
				require.NoError(t, err)
				assert.Equal(t, samples, got)
				assert.Equal(t, want, slices.Concat(r.Mean(0), r.Mean(1), r.Mean(2)))
			}
			for range 2 {
				require.NoError(t, j.Next(ctx, Tensors{}))
				switch j.Rank() {
				case 0:
					r.Begin(ctx, 0)
					r.Ready(0, []T{T(math.NaN())})
				case 1:
					r.Accumulate(1, [][]T{{8}, {16}, nil})
					r.Accumulate(2, [][]T{{4}, nil, nil})
					r.Begin(ctx, 3)
					r.Ready(0, []T{8})
				case 2:
					r.Begin(ctx, 2)
					r.Ready(2, []T{4.0 / 3})
					r.Ready(1, nil)
					r.Ready(0, []T{-4})
				}
				check(8, 4, 2, third)
			}
			r.Begin(ctx, 0)
			check(0, 0, 0, 0)
		})
	}
}

func TestBucketCompletesBeforeWait(t *testing.T) {
	newCluster(t, Config{BucketBytes: 8}).run(2, func(ctx context.Context, j *Job) {
		r := newReducer[float32](t, j, 1, 1, 1)
		assert.Equal(t, []int{0, 0, 1}, []int{r.Bucket(0), r.Bucket(1), r.Bucket(2)})
		require.NoError(t, j.Next(ctx, Tensors{}))
		r.Begin(ctx, 1)
		r.Ready(1, []float32{float32(j.Rank())})
		r.Ready(0, nil)
		require.Equal(t, 1, r.started)
		<-r.buckets[0].work.Done()
		assert.Equal(t, []float32{0.5}, r.Mean(1))
		_, err := r.Wait()
		assert.NoError(t, err)
	})
}

func TestMismatchedReducers(t *testing.T) {
	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		r := newReducer[float32](t, j, 1+j.Rank(), 2-j.Rank())
		require.NoError(t, j.Next(ctx, Tensors{}))
		r.Begin(ctx, 1)
		_, err := r.Wait()
		assert.ErrorContains(t, err, "gradients of different sizes")
	})
}

func TestReducerMisuse(t *testing.T) {
	ctx := t.Context()
	for want, misuse := range map[string]func(*Reducer[float32]){
		"call Begin first":       func(*Reducer[float32]) {},
		"-1 samples":             func(r *Reducer[float32]) { r.Begin(ctx, -1) },
		"call Wait first":        func(r *Reducer[float32]) { r.Begin(ctx, 1); r.Begin(ctx, 1) },
		"index is 1":             func(r *Reducer[float32]) { r.Begin(ctx, 1); r.Ready(1, nil) },
		"has 1 elements, want 2": func(r *Reducer[float32]) { r.Begin(ctx, 1); r.Ready(0, []float32{1}) },
		"call it once":           func(r *Reducer[float32]) { r.Begin(ctx, 1); r.Ready(0, nil); r.Ready(0, nil) },
		"0 gradients, want 1":    func(r *Reducer[float32]) { r.Accumulate(1, nil) },
		"is closed":              func(r *Reducer[float32]) { r.Close(); r.Begin(ctx, 1) },
		"abandoned":              func(r *Reducer[float32]) { r.Begin(ctx, 1); r.Close() },
	} {
		newCluster(t, Config{}).run(1, func(ctx context.Context, j *Job) {
			r := newReducer[float32](t, j, 2)
			require.NoError(t, j.Next(ctx, Tensors{}))
			misuse(r)
			_, err := r.Wait()
			assert.ErrorIs(t, err, allreduce.ErrInvalid)
			assert.ErrorContains(t, err, want)
		})
	}
}

func TestStepDoesNotAllocate(t *testing.T) {
	const runs = 200
	newCluster(t, Config{CheckEvery: 1}).run(2, func(ctx context.Context, j *Job) {
		gradient := make([]float32, 1<<15)
		r := newReducer[float32](t, j, len(gradient))
		state := State(Tensors{NewTensor("w", gradient)})
		sampler, err := NewSampler(100, 10, 1)
		require.NoError(t, err)
		step := func() {
			_ = j.Next(ctx, state) // errors persist
			r.Begin(ctx, len(sampler.Shard(j)))
			r.Ready(0, gradient)
			_, _ = r.Wait()
			_, err = j.Mean(ctx, 1, 1)
		}
		for range 50 {
			step()
		}
		if j.Rank() == 0 {
			assert.Zero(t, testing.AllocsPerRun(runs, step))
		} else {
			for range runs + 1 {
				step()
			}
		}
		assert.NoError(t, err)
	})
}
