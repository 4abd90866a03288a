package ddp

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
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

// The source crashes at each operation of the first Next. Its state has one small piece and two large ones.
func TestSourceFailsDuringTransfer(t *testing.T) {
	testenv.Long(t)
	for _, ranks := range []int{2, 3} {
		for operation := 2; operation <= 10; operation++ {
			t.Run(fmt.Sprintf("%d ranks at %d", ranks, operation), func(t *testing.T) {
				newCluster(t, Config{}, allreducetest.FailRank(0, operation)).run(ranks, func(ctx context.Context, j *Job) {
					rank := j.Rank()
					x := slices.Repeat([]int64{int64(rank)}, 2*pieceBytes/8)
					state := Tensors{NewTensor("small", x[:3]), NewTensor("large", x[3:])}

					err := j.Next(ctx, state)
					if rank > 0 {
						require.NoError(t, err)
						assert.Equal(t, slices.Min(x), slices.Max(x), "the state is a mixture")
						assert.NoError(t, j.Check(ctx, state))
						assert.Equal(t, ranks-1, j.Size())
					}
				})
			})
		}
	}
}

// Each rank differs from the source in other tensors, so each tensor takes another chain.
func TestRanksReceiveOnlyWhatDiffers(t *testing.T) {
	const ranks, source = 4, 2
	newCluster(t, Config{}).run(ranks, func(ctx context.Context, j *Job) {
		state := &lazyState{}
		var differing []string
		for subset := range 1 << ranks {
			tensor := NewTensor(fmt.Sprint(subset), []int{subset})
			if j.Rank() != source && subset&(1<<j.Rank()) != 0 {
				tensor = NewTensor(tensor.Name, []int{-1})
				differing = append(differing, tensor.Name)
			}
			state.tensors = append(state.tensors, tensor)
		}
		if j.Rank() == source {
			require.NoError(t, adapter.Of(j).SetStep(1))
		}

		require.NoError(t, j.Next(ctx, state))
		assert.Equal(t, differing, state.allocated)
		assert.NoError(t, j.Check(ctx, state))
	})
}

// The ranks share a heap, so the bound covers the source, a rank that only waits, and the joining rank.
func TestAdmissionAllocatesNoCopy(t *testing.T) {
	testenv.Long(t)
	const stateBytes = 128 << 20
	weights := slices.Repeat([]byte{7}, stateBytes)
	received := make([]byte, stateBytes)

	var before, after runtime.MemStats
	c := newCluster(t, Config{CheckEvery: -1})
	c.run(2, func(ctx context.Context, j *Job) {
		state := &Tensors{NewTensor("w", weights)}
		require.NoError(t, j.Next(ctx, state))
		if j.Rank() == 0 {
			runtime.ReadMemStats(&before)
			c.start(2, 3, func(ctx context.Context, j *Job) {
				assert.NoError(t, j.Next(ctx, Tensors{NewTensor("w", received)}))
			})
		}
		for adapter.Of(j).Admissions() == 0 {
			compute()
			require.NoError(t, j.Next(ctx, state))
		}
	})

	runtime.ReadMemStats(&after)
	assert.Less(t, int(after.TotalAlloc-before.TotalAlloc), stateBytes/2)
	assert.True(t, slices.Equal(weights, received))
}

// A stateFunc is a State whose arrays may move.
type stateFunc func() []Tensor

func (f stateFunc) Tensors() ([]Tensor, error) { return f(), nil }

// The model has two layers of different sizes, each with a momentum, and a frozen layer like the first.
func TestWeightsThatMove(t *testing.T) {
	for name, test := range map[string]struct {
		moving   []int // indices of the arrays
		method   bool  // the program follows the advice of the error
		rejected bool
	}{
		"none":           {},
		"all arrays":     {moving: []int{0, 1, 2, 3}, rejected: true},
		"all weights":    {moving: []int{0, 1}, rejected: true},
		"one layer":      {moving: []int{0, 2}, rejected: true},
		"one weight":     {moving: []int{0}, rejected: true},
		"one momentum":   {moving: []int{3}, rejected: true},
		"Tensors method": {moving: []int{0, 1}, method: true},
	} {
		t.Run(name, func(t *testing.T) {
			var log logBuffer
			c := newCluster(t, Config{CheckEvery: 2}, log.option())
			var tried atomic.Bool

			var rank func(context.Context, *Job)
			rank = func(ctx context.Context, j *Job) {
				arrays := [][]float32{{0}, {0, 0}, {0}, {0, 0}, {0}}
				views := func() (list []Tensor) {
					for i, a := range arrays {
						list = append(list, NewTensor(fmt.Sprint(i), a))
					}
					return list
				}
				var state State = Tensors(views())
				if test.method {
					state = stateFunc(views)
				}

				if j.Joining() {
					defer tried.Store(true)
					if err := j.Next(ctx, state); test.rejected {
						assert.ErrorIs(t, err, allreduce.ErrMismatch)
						assert.ErrorContains(t, err, "implement ddp.State")
					} else if assert.NoError(t, err) {
						assert.EqualValues(t, j.Step(), arrays[0][0])
					}
					return
				}

				reducer := newReducer[float32](t, j, 1, 2)
				for !tried.Load() {
					require.NoError(t, j.Next(ctx, state))
					reducer.Begin(ctx, 1)
					reducer.Ready(0, []float32{1})
					reducer.Ready(1, []float32{1, 1})
					_, err := reducer.Wait()
					if errors.Is(err, ErrRepeat) { // the joining rank has left
						continue
					}
					require.NoError(t, err)

					for _, i := range test.moving {
						arrays[i] = slices.Clone(arrays[i])
					}
					for _, a := range arrays[:4] {
						a[0]++
					}
					if j.Step() == 3 {
						c.start(1, 2, rank)
					}
				}
			}
			c.run(1, rank)

			if test.rejected {
				assert.Contains(t, log.String(), "no rank can join")
			} else {
				assert.NotContains(t, log.String(), "no rank can join")
			}
		})
	}
}

// One gradient covers both layers, and only a counter changes.
func TestStaleLayersOfFlatGradient(t *testing.T) {
	tensors := []Tensor{NewTensor("a", make([]float32, 5)), NewTensor("b", make([]float32, 6)), NewTensor("steps", []int{0})}
	w := viewWatch{initial: []uint32{0, 0, 0}, least: make([]float64, 3), gradients: []watchedGradient{{bytes: 11 * 4, largest: 1}}}
	assert.Contains(t, w.findStale(tensors, []uint32{0, 0, 1}), `"a"`)
	assert.Empty(t, w.findStale(tensors, []uint32{0, 1, 1}))
}

// The source is stuck at each operation of an admission. The other old rank must outlast it.
func TestSourceIsStuckDuringAdmission(t *testing.T) {
	for operation := 14; operation <= 22; operation++ {
		t.Run(fmt.Sprint(operation), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				limits := allreduce.Config{OpTimeout: 2 * time.Second, JoinTimeout: 5 * time.Second}
				c := newVirtualCluster(t, Config{Group: limits}, allreducetest.DelayRank(0, operation, 30*time.Second))
				c.run(2, func(ctx context.Context, j *Job) {
					rank := j.Rank()
					state := Tensors{NewTensor("w", make([]byte, 1<<20))}
					require.NoError(t, j.Next(ctx, state))
					if rank == 1 {
						c.start(2, 3, func(ctx context.Context, j *Job) { _ = j.Next(ctx, Tensors{NewTensor("w", make([]byte, 1<<20))}) })
					}
					<-time.After(time.Second)

					err := errors.Join(j.Next(ctx, state), j.Next(ctx, state))
					assert.Equal(t, rank == 0, err != nil, "rank %d: %v", rank, err)
				})
			})
		})
	}
}
