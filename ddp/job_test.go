package ddp

import (
	"context"
	"errors"
	"io"
	"math"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp/adapter"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestNextCopiesMostAdvancedState(t *testing.T) {
	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		// Ranks 1 and 2 are equally advanced, so the lower one is the source.
		x := []int32{int32(j.Rank())}
		if j.Rank() > 0 {
			require.NoError(t, adapter.Of(j).SetStep(7))
		}

		require.NoError(t, j.Next(ctx, Tensors{NewTensor("x", x)}))
		assert.Equal(t, []int32{1}, x)
		assert.Equal(t, 7, j.Step())
		assert.ErrorIs(t, adapter.Of(j).SetStep(1), allreduce.ErrInvalid)
	})
}

func TestMismatchedModels(t *testing.T) {
	x := make([]float32, 6)
	w := NewTensor("w", x, 2, 3)
	for want, other := range map[string]Tensors{
		`rank 2 has tensor "v" float32[2 3] (24 bytes), but rank 0 has tensor "w"`: {NewTensor("v", x, 2, 3)},

		`rank 2 has tensor "w" float32[3 2]`: {NewTensor("w", x, 3, 2)},
		`rank 2 has tensor "w" int32[2 3]`:   {NewTensor("w", make([]int32, 6), 2, 3)},
		`(24 bytes, local), but rank 0`:      {{Name: w.Name, Type: w.Type, Shape: w.Shape, Data: w.Data, Local: true}},
		`rank 2 has no more tensors`:         {},
		`rank 0 has no more tensors`:         {w, w},
	} {
		newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
			state := Tensors{w}
			if j.Rank() == 2 {
				state = other
			}

			err := j.Next(ctx, state)
			assert.ErrorIs(t, err, allreduce.ErrMismatch)
			assert.ErrorContains(t, err, want)
		})
	}
}

func TestDivergence(t *testing.T) {
	newCluster(t, Config{CheckEvery: 4}).run(3, func(ctx context.Context, j *Job) {
		m := newModel(t, j)
		m.state[0].Local = true
		require.NoError(t, m.train(ctx, 1))

		// A local tensor may differ, so the check at step 4 passes.
		m.weights[0] = float32(j.Rank())
		require.NoError(t, m.train(ctx, 5))

		// The smallest change that survives the three updates until the check at step 8.
		if j.Rank() == 0 {
			m.weights[1] = math.Nextafter32(m.weights[1]+3, 9) - 3
		}
		err := m.train(ctx, 100)
		assert.ErrorIs(t, err, ErrDiverged)
		assert.ErrorContains(t, err, `step 8: replicas diverged: tensor "b" on rank 0`)
	})
}

// Rank 2 fails during the commit, which rank 0 completes and rank 1 does not.
func TestSurvivorsOneStepApart(t *testing.T) {
	for _, steps := range []int{1, 3} { // with one step, rank 0 proceeds to Close
		committed := make(chan struct{})
		newCluster(t, Config{BucketBytes: 1, CheckEvery: 1}).run(3, func(ctx context.Context, j *Job) {
			m := newModel(t, j)
			rank := j.Rank()

			splitCommit(j, committed)
			err := m.step(ctx, float32(3*rank)) // the mean of all three ranks is 3
			if rank == 2 {
				return
			}
			require.NoError(t, err)

			require.NoError(t, m.train(ctx, steps))
			// The first step adds 3, and each later one 1.
			assert.EqualValues(t, 3+steps-1, m.weights[1], "the step includes the failed rank's gradient")
			assert.Equal(t, steps*batchSize, m.samples)
		})
	}
}

func TestFailuresBeforeCommit(t *testing.T) {
	newCluster(t, Config{BucketBytes: 1}).run(4, func(ctx context.Context, j *Job) {
		m := newModel(t, j)
		rank := j.Rank()
		j.barrier = func(g *allreduce.Group, ctx context.Context) error {
			if g.Rank() == 0 && g.Size() > 2 { // in the first attempt and again in the second
				return crash(j)
			}
			return g.Barrier(ctx)
		}

		err := m.step(ctx, float32(rank))
		if rank < 2 {
			return
		}

		// Ranks 2 and 3 have repeated the step with the whole batch.
		require.NoError(t, err)
		assert.InDeltaSlice(t, []float32{2.5, 2.5}, m.weights, 1e-6)
		assert.Equal(t, batchSize, m.samples)
		assert.Equal(t, 1, j.Step())
	})
}

// Two random ranks of four are canceled at random times. The other two must end with equal weights.
func TestRandomFailures(t *testing.T) {
	random := testenv.Rand(t)
	rounds := 40
	if testing.Short() {
		rounds = 3
	}

	for range rounds {
		roles := random.Perm(4) // by rank; 0 and 1 survive
		delay := time.Duration(random.Int64N(int64(time.Millisecond)))

		var weights [2][]float32
		newCluster(t, Config{BucketBytes: 1, CheckEvery: 1}).run(4, func(ctx context.Context, j *Job) {
			role := roles[j.Rank()]
			m := newModel(t, j)
			require.NoError(t, j.Next(ctx, m.state))

			if role >= 2 {
				ctx, cancel := context.WithCancel(ctx)
				time.AfterFunc(delay*time.Duration(role*role), cancel) // after 4 and 9 delays
				assert.ErrorIs(t, m.train(ctx, math.MaxInt), context.Canceled)
				return
			}

			var err error
			for err == nil {
				err = m.step(ctx, float32(role))
				if j.Size() == 2 {
					j.Stop()
				}
			}
			assert.ErrorIs(t, err, ErrStopped)
			weights[role] = m.weights
		})
		assert.Equal(t, weights[0], weights[1])
	}
}

// Three ranks try to join, each started by the one before: wrongModel, wrongCall and valid. The first two
// must fail without disturbing the job.
func TestJoiningRanks(t *testing.T) {
	c := newCluster(t, Config{CheckEvery: 1})

	valid := func(ctx context.Context, j *Job) {
		m := newModel(t, j)
		assert.True(t, j.Joining())
		assert.NoError(t, adapter.Of(j).SetStep(1<<40), "a running job takes precedence over a checkpoint")

		assert.NoError(t, m.step(ctx, 1))
		assert.Greater(t, j.Step(), 3)
		assert.EqualValues(t, j.Step(), m.weights[1])

		j.Stop()
		assert.ErrorIs(t, m.step(ctx, 1), ErrStopped)
	}

	wrongCall := func(ctx context.Context, j *Job) {
		_, err := j.Mean(ctx, 1, 1)
		assert.ErrorContains(t, err, "must start a step")
		c.start(4, 5, valid)
	}

	wrongModel := func(ctx context.Context, j *Job) {
		assert.ErrorContains(t, j.Next(ctx, Tensors{}), "no more tensors")
		c.start(3, 4, wrongCall)
	}

	c.run(2, func(ctx context.Context, j *Job) {
		m := newModel(t, j)
		require.NoError(t, m.train(ctx, 3))
		if j.Rank() == 0 {
			c.start(2, 3, wrongModel)
		}
		assert.ErrorIs(t, m.train(ctx, math.MaxInt), ErrStopped)
		assert.Equal(t, j.Step()*batchSize, m.samples)
	})
}

func TestStopAndLeave(t *testing.T) {
	none := func(*Job) {}
	stop, leave := (*Job).Stop, (*Job).Leave
	closeJob := func(j *Job) { j.Close() }

	tests := map[string]struct {
		actions [3]func(*Job) // by rank, after step 2
		want    [3]error
		first   int // the rank that ends as rank 0
	}{
		"stop": {
			actions: [3]func(*Job){none, stop, none},
			want:    [3]error{ErrStopped, ErrStopped, ErrStopped},
		},
		"leave": {
			actions: [3]func(*Job){leave, none, none},
			want:    [3]error{ErrLeft},
			first:   1,
		},
		"close": {
			actions: [3]func(*Job){closeJob, none, none},
			want:    [3]error{allreduce.ErrClosed},
			first:   1,
		},
		"all leave": {
			actions: [3]func(*Job){leave, leave, leave},
			want:    [3]error{ErrStopped, ErrStopped, ErrStopped},
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
				m := newModel(t, j)
				rank := j.Rank()
				require.NoError(t, m.train(ctx, 2))

				test.actions[rank](j)
				err := m.train(ctx, 4)
				assert.ErrorIs(t, err, test.want[rank])
				if err != nil {
					assert.Equal(t, 2, j.Step(), "a rank with an error takes no further step")
				} else {
					assert.Equal(t, 4, j.Step())
				}
				assert.Equal(t, j.Step()*batchSize, m.samples)

				// If rank 0 has gone, it keeps its number and the others move down by one.
				assert.Equal(t, max(rank-test.first, 0), j.Rank())
			})
		})
	}
}

func TestStuckRankIsEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var finished sync.WaitGroup
		finished.Add(2)

		newVirtualCluster(t, Config{Group: allreduce.Config{OpTimeout: time.Minute}}).run(3, func(ctx context.Context, j *Job) {
			m := newModel(t, j)
			if j.Rank() == 1 { // stuck until the others have finished without it
				finished.Wait()
				assert.Error(t, m.train(ctx, 2))
				return
			}

			defer finished.Done()
			assert.NoError(t, m.train(ctx, 2))
		})
	})
}

// The ranks form a pipeline in a subgroup that numbers them in reverse. Rank 2 hangs, and rank 0 waits for it through rank 1.
func TestOnlyEndOfChainIsEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var finished sync.WaitGroup
		finished.Add(2)

		newVirtualCluster(t, Config{Group: allreduce.Config{OpTimeout: time.Minute}}).run(3, func(ctx context.Context, j *Job) {
			launchRank := j.Rank()
			err := j.Do(ctx, func(g *allreduce.Group) error {
				if g.Size() < 3 {
					return nil
				}
				stages, err := g.Sub(ctx, []int{2, 1, 0})
				if err != nil {
					return err
				}
				defer stages.Close()

				if launchRank == 2 {
					finished.Wait()
					return errors.New("stuck")
				}
				return allreduce.Recv(ctx, stages, make([]int32, 1), stages.Rank()-1)
			})
			if launchRank == 2 {
				return
			}

			defer finished.Done()
			assert.NoError(t, err)
			assert.Equal(t, 2, j.Size())
			assert.Equal(t, launchRank, j.Rank())
		})
	})
}

func TestRankRunsOutOfData(t *testing.T) {
	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		// Rank 1 ends after two steps and goes on to Mean, while rank 0 starts a third.
		err := newModel(t, j).train(ctx, 3-j.Rank())
		if err == nil {
			_, err = j.Mean(ctx, 1, 1)
		}
		assert.ErrorContains(t, err, "rank 0 is starting a step, but rank 1 is computing a mean")
	})
}

// Rank 3 fails, and the other three start over. With n = 2, some ranks have no samples, but the last
// one always has.
func TestEvaluateCountsEverySampleOnce(t *testing.T) {
	for _, n := range []int{2, 11} {
		newCluster(t, Config{}).run(4, func(ctx context.Context, j *Job) {
			counts := make([]float64, n)
			fails := j.Rank() == 3
			err := j.Evaluate(ctx, n, counts, func(first, end int) error {
				for i := first; i < end; i++ {
					counts[i]++
				}
				if fails {
					return io.ErrUnexpectedEOF
				}
				return nil
			})

			if fails {
				assert.ErrorIs(t, err, io.ErrUnexpectedEOF)
				return
			}

			require.NoError(t, err)
			assert.Equal(t, slices.Repeat([]float64{1}, n), counts)

			mean, err := j.Mean(ctx, 2, j.Rank()) // (2 + 2 + 2) / (0 + 1 + 2) on the survivors
			require.NoError(t, err)
			assert.Equal(t, 2.0, mean)

			assert.ErrorContains(t, j.Evaluate(ctx, j.Rank(), counts, nil), "between 0 and 2 samples")
		})
	}
}

// Rank 2 fails just before the commit, when all ranks are certain to have added their samples.
func TestEvaluateDiscardsFailedAttempt(t *testing.T) {
	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		fails := j.Rank() == 2
		if fails {
			j.barrier = func(*allreduce.Group, context.Context) error { return crash(j) }
		}

		const n = 6
		count := []float64{100} // must be discarded too
		err := j.Evaluate(ctx, n, count, func(first, end int) error {
			count[0] += float64(end - first)
			return nil
		})
		if fails {
			assert.Error(t, err)
			return
		}

		require.NoError(t, err)
		assert.Equal(t, []float64{n}, count)
	})
}

// The deferred Close of the panicking rank must not run into the collective in which the others wait.
func TestPanicFailsOneRank(t *testing.T) {
	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		count := []float64{0}
		if j.Rank() == 0 {
			panics := func(int, int) error { panic("bad sample") }
			assert.Panics(t, func() { _ = j.Evaluate(ctx, 4, count, panics) })
			return
		}

		err := j.Evaluate(ctx, 4, count, func(first, end int) error {
			count[0] += float64(end - first)
			return nil
		})
		assert.NoError(t, err)
		assert.Equal(t, 4.0, count[0])
	})
}

func TestJobMisuse(t *testing.T) {
	newCluster(t, Config{}).run(1, func(ctx context.Context, j *Job) {
		_, err := j.Mean(ctx, 1, -1)
		assert.ErrorIs(t, err, allreduce.ErrInvalid)

		err = j.Do(ctx, func(*allreduce.Group) error { return j.Next(ctx, Tensors{}) })
		assert.ErrorContains(t, err, "callback")
	})
}

// With two reducers, Next sees only every other step.
func TestDivergenceBetweenCallsOfNext(t *testing.T) {
	newCluster(t, Config{CheckEvery: 4}).run(2, func(ctx context.Context, j *Job) {
		m := newModel(t, j)
		second := newReducer[float32](t, j, 0)

		// Next sees the odd steps, none of which is a multiple of CheckEvery.
		err := adapter.Of(j).SetStep(1)
		for err == nil && j.Step() < 20 {
			err = m.step(ctx, 1)
			if err == nil {
				second.Begin(ctx, 1)
				second.Ready(0, nil)
				_, err = second.Wait()
			}
			m.weights[0] = float32(j.Rank())
		}
		assert.ErrorContains(t, err, "step 5: replicas diverged")
	})
}
