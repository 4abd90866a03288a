package ddp

import (
	"context"
	"io"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp/adapter"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// randomGradients returns gradients of the given sizes for each rank, and their means as a serial loop
// over the ranks computes them.
func randomGradients(random *rand.Rand, ranks int, sizes []int) (gradients [][][]float32, means [][]float32) {
	gradients = make([][][]float32, ranks)
	for _, size := range sizes {
		mean := make([]float32, size)
		for rank := range ranks {
			x := make([]float32, size)
			for k := range x {
				x[k] = float32(random.NormFloat64())
				mean[k] += x[k]
			}
			gradients[rank] = append(gradients[rank], x)
		}

		for k := range mean {
			mean[k] /= float32(ranks)
		}
		means = append(means, mean)
	}
	return gradients, means
}

// Scaling by a power of two is exact, so it does not matter that the reducer divides before it sums.
func TestSameBitsAsSerialSum(t *testing.T) {
	random := testenv.Rand(t)
	sizes := []int{3, 0, 40_000, 1, 517, 0}

	for _, ranks := range []int{2, 4} {
		gradients, want := randomGradients(random, ranks, sizes)
		orders := make([][]int, ranks) // in which each rank's gradients become ready
		for rank := range orders {
			orders[rank] = random.Perm(len(sizes))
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
	// The last mean is 1/3, which shows the rounding to bfloat16.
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
					r.Ready(1, nil)
					r.Ready(2, nil)
				case 2:
					r.Begin(ctx, 2)
					r.Ready(2, []T{4.0 / 3})
					r.Ready(1, nil)
					r.Ready(0, []T{-4})
				}

				// The means of the 8 samples are (8 + 2·4 + 3·8 - 2·4)/8, 16/8 and (2·4/3)/8.
				check(8, 4, 2, third)
			}

			// An empty micro-batch has no effect, wherever it comes in the step.
			nan := []T{T(math.NaN())}
			r.Accumulate(0, [][]T{nan, nan, nan})
			r.Accumulate(2, [][]T{{3}, {6}, nil})
			r.Accumulate(0, [][]T{nan, nan, nan})
			r.Begin(ctx, 0)
			r.Ready(0, nan)
			check(6, 3, 6, 0)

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
		r.Ready(2, nil)
		_, err := r.Wait()
		assert.NoError(t, err)
	})
}

func TestMismatchedReducers(t *testing.T) {
	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		r := newReducer[float32](t, j, 1+j.Rank(), 2-j.Rank())
		require.NoError(t, j.Next(ctx, Tensors{}))
		r.Begin(ctx, 1)
		r.Ready(0, nil)
		r.Ready(1, nil)
		_, err := r.Wait()
		assert.ErrorContains(t, err, "gradients of different sizes")
	})
}

// Rank 0 fails with a bucket in flight. The others repeat their micro-batches with larger shards.
func TestRunRecomputesAfterError(t *testing.T) {
	newCluster(t, Config{BucketBytes: 1}).run(3, func(ctx context.Context, j *Job) {
		r := newReducer[float64](t, j, 1, 1)
		require.NoError(t, j.Next(ctx, Tensors{}))
		fails := j.Rank() == 0

		samples, err := r.Run(ctx, func() error {
			first, end := j.Shard(batchSize)
			for i := first; i < end; i++ {
				r.Accumulate(1, [][]float64{{float64(i)}, {1}})
			}
			if fails {
				r.Begin(ctx, 0)
				r.Ready(0, nil)
				return io.ErrUnexpectedEOF
			}
			return nil
		})
		if fails {
			assert.ErrorIs(t, err, io.ErrUnexpectedEOF)
			return
		}

		require.NoError(t, err)
		assert.Equal(t, batchSize, samples)
		assert.Equal(t, 1, j.Step())
		assert.InDeltaSlice(t, []float64{5.5, 1}, slices.Concat(r.Mean(0), r.Mean(1)), 1e-12)
	})
}

// A rank that forgets a gradient fails. If any rank remains, it computes the whole batch.
func TestForgottenReady(t *testing.T) {
	for forgetful := 1; forgetful <= 3; forgetful++ {
		newCluster(t, Config{BucketBytes: 1}).run(3, func(ctx context.Context, j *Job) {
			r := newReducer[float64](t, j, 1, 1)
			require.NoError(t, j.Next(ctx, Tensors{}))
			forgets := j.Rank() < forgetful

			samples, err := r.Run(ctx, func() error {
				first, end := j.Shard(batchSize)
				r.Begin(ctx, end-first)
				r.Ready(0, []float64{1})
				if !forgets {
					r.Ready(1, []float64{2})
				}
				return nil
			})
			if forgets {
				assert.ErrorIs(t, err, allreduce.ErrInvalid)
				assert.ErrorContains(t, err, "Run: Ready was not called for gradient 1")
				return
			}

			require.NoError(t, err)
			assert.Equal(t, batchSize, samples)
			assert.Equal(t, []float64{2}, r.Mean(1))
		})
	}
}

// The failure is over before the step begins, but the batch is still divided among three ranks.
func TestWaitAfterEarlierFailure(t *testing.T) {
	committed := make(chan struct{})
	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		m := newModel(t, j)
		rank := j.Rank()
		require.NoError(t, j.Next(ctx, m.state))

		splitCommit(j, committed)
		_, err := j.Mean(ctx, 1, 1)
		if rank == 2 {
			return
		}
		require.NoError(t, err)

		_, err = m.reduce(ctx, 1)
		require.ErrorIs(t, err, ErrRepeat)
		assert.Zero(t, j.Step())

		samples, err := m.reduce(ctx, 1)
		require.NoError(t, err)
		assert.Equal(t, batchSize, samples)
	})
}

func TestShardOutsideRun(t *testing.T) {
	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		r := newReducer[float32](t, j, 1)
		require.NoError(t, j.Next(ctx, Tensors{}))
		rank := j.Rank()
		first, end := j.Shard(batchSize)

		_, err := r.Run(ctx, func() error {
			if rank == 2 {
				return errCrashed
			}
			r.Begin(ctx, end-first)
			r.Ready(0, []float32{1})
			return nil
		})
		if rank < 2 {
			assert.ErrorIs(t, err, allreduce.ErrInvalid)
			assert.ErrorContains(t, err, "call Shard in the callback of Run")
		}
	})
}

func TestReducerMisuse(t *testing.T) {
	ctx := t.Context()
	type reducer = *Reducer[float32]

	tests := []struct {
		want   string
		begun  bool // Begin has been called before misuse
		misuse func(reducer)
	}{
		{"call Begin first", false, func(reducer) {}},
		{"-1 samples", false, func(r reducer) { r.Begin(ctx, -1) }},
		{"0 gradients, want 1", false, func(r reducer) { r.Accumulate(1, nil) }},
		{"is closed", false, func(r reducer) {
			r.Close()
			r.Begin(ctx, 1)
		}},
		{"do not call it in Run", false, func(r reducer) {
			_, _ = r.Run(ctx, func() error {
				_, err := r.Wait()
				return err
			})
		}},
		{"in one callback", false, func(r reducer) {
			r.Accumulate(1, [][]float32{nil})
			_, _ = r.Run(ctx, nil)
		}},
		{"call Wait first", true, func(r reducer) { r.Begin(ctx, 1) }},
		{"Wait: Ready was not called for gradient 0", true, func(reducer) {}},
		{"index is 1", true, func(r reducer) { r.Ready(1, nil) }},
		{"has 1 elements, want 2", true, func(r reducer) { r.Ready(0, []float32{1}) }},
		{"abandoned", true, func(r reducer) { r.Close() }},
		{"call it once", true, func(r reducer) {
			r.Ready(0, nil)
			r.Ready(0, nil)
		}},
	}
	for _, tt := range tests {
		newCluster(t, Config{}).run(1, func(ctx context.Context, j *Job) {
			r := newReducer[float32](t, j, 2)
			require.NoError(t, j.Next(ctx, Tensors{}))
			if tt.begun {
				r.Begin(ctx, 1)
			}

			tt.misuse(r)
			_, err := r.Wait()
			assert.ErrorIs(t, err, allreduce.ErrInvalid)
			assert.ErrorContains(t, err, tt.want)
		})
	}
}

func TestStepDoesNotAllocate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Virtual time stands still during the steps, so no timer adds to the count.
		const runs = 200
		newVirtualCluster(t, Config{CheckEvery: 1}).run(2, func(ctx context.Context, j *Job) {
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
				_, _ = r.Run(ctx, func() error {
					r.Begin(ctx, len(sampler.Shard(j)))
					r.Ready(0, gradient)
					return nil
				})
				_ = adapter.Of(j).Exchange(ctx, adapter.Note{1}, func(adapter.Round) error { return nil })
				_, err = j.Mean(ctx, 1, 1)
			}

			for range 50 {
				step()
			}

			if j.Rank() == 0 {
				assert.Zero(t, testing.AllocsPerRun(runs, step))
			} else {
				for range runs + 1 { // AllocsPerRun adds one call to warm up
					step()
				}
			}
			assert.NoError(t, err)
		})
	})
}

// Only Wait on several ranks needs a second copy of the gradients. A reducer can alternate between it and Run.
func TestSecondCopyOnlyForWait(t *testing.T) {
	for _, ranks := range []int{1, 2} {
		newCluster(t, Config{}).run(ranks, func(ctx context.Context, j *Job) {
			r := newReducer[float32](t, j, 1)
			for step, useWait := range []bool{false, true, false, true} {
				compute := func() error {
					r.Begin(ctx, 1)
					r.Ready(0, []float32{float32(step + 2*j.Rank())})
					return nil
				}

				require.NoError(t, j.Next(ctx, Tensors{}))
				var err error
				if useWait {
					require.NoError(t, compute())
					_, err = r.Wait()
				} else {
					_, err = r.Run(ctx, compute)
				}

				require.NoError(t, err)
				assert.EqualValues(t, step+ranks-1, r.Mean(0)[0])
				assert.Equal(t, ranks > 1 && step > 0, r.output.Len() > 0)
			}
		})
	}
}

func TestQuantized(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("only messages between hosts are quantized, and Windows has no TCP transport")
	}

	t.Run("float32", func(t *testing.T) { testQuantized[float32](t, Config{Quantized: true}) })
	t.Run("float64", func(t *testing.T) { testQuantized[float64](t, Config{Quantized: true}) })
	t.Run("bfloat16", func(t *testing.T) { testQuantized[float32](t, Config{Quantized: true, BFloat16: true}) })
}

// testQuantized puts a short gradient with tiny values between two with large ones.
func testQuantized[T Float](t *testing.T, cfg Config) {
	// Unlike newCluster, this one uses TCP. Ranks that share memory do not quantize.
	c := &cluster{allreducetest.NewCluster(t, allreducetest.Timeout(testenv.TimeLimit(time.Minute))), t, cfg}
	c.run(3, func(ctx context.Context, j *Job) {
		r := newReducer[T](t, j, 1000, 3, 1000)
		large := slices.Repeat([]T{100}, 1000)
		large[0] = 0.01

		step := func(tiny T) {
			require.NoError(t, j.Next(ctx, Tensors{}))
			r.Begin(ctx, 1)
			r.Ready(0, large)
			r.Ready(1, []T{tiny, -tiny, 0})
			r.Ready(2, large)
			_, err := r.Wait()
			require.NoError(t, err)
		}

		step(T(math.Inf(1)))
		assert.True(t, math.IsNaN(float64(r.Mean(1)[0])))
		assert.InDelta(t, 100, r.Mean(0)[999], 1, "the neighbor of an infinite gradient")

		step(1e-6)
		assert.InDeltaSlice(t, []T{1e-6, -1e-6, 0}, r.Mean(1), 1e-8)
		assert.InDeltaSlice(t, large, r.Mean(2), 1)
		assert.Zero(t, r.Mean(2)[0], "a small element of a large gradient")
	})
}
