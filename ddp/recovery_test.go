package ddp

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// Four of eight ranks hang after step 2. The others must lose one join timeout, and no healthy rank.
func TestHalfOfRanksAreStuck(t *testing.T) {
	limits := allreduce.Config{OpTimeout: 4 * time.Second, JoinTimeout: 20 * time.Second}
	stuck := testenv.Rand(t).Perm(8)[:4]

	synctest.Test(t, func(t *testing.T) {
		var finished sync.WaitGroup
		finished.Add(4)

		newVirtualCluster(t, Config{Group: limits}).run(8, func(ctx context.Context, j *Job) {
			m := newModel(t, j)
			require.NoError(t, m.train(ctx, 2))
			if slices.Contains(stuck, j.Rank()) {
				finished.Wait()
				assert.ErrorIs(t, m.train(ctx, 4), allreduce.ErrEvicted)
				return
			}

			defer finished.Done()
			const grace = 2 * time.Second // for the rank that the timeout names
			due := time.Now().Add(limits.OpTimeout + grace + limits.JoinTimeout)
			assert.NoError(t, m.train(ctx, 4))
			assert.WithinRange(t, time.Now(), due, due.Add(2*time.Second))
			assert.Equal(t, 4, j.Size())
			assert.EqualValues(t, 4, m.weights[0])
		})
	})
}

// Rank 4 crashes while ranks 1 to 3 are in an evaluation that lasts for several join timeouts.
func TestCrashDuringLongEvaluation(t *testing.T) {
	const evaluation = 30 * time.Second
	for _, opTimeout := range []time.Duration{0, evaluation + time.Second} {
		t.Run(fmt.Sprint("OpTimeout=", opTimeout), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				limits := allreduce.Config{OpTimeout: opTimeout, JoinTimeout: 5 * time.Second}
				newVirtualCluster(t, Config{Group: limits}).run(5, func(ctx context.Context, j *Job) {
					m := newModel(t, j)
					rank := j.Rank()
					require.NoError(t, m.train(ctx, 2))

					if rank == 4 {
						compute() // so that the others have completed the step
						_ = crash(j)
						return
					}
					if rank > 0 {
						<-time.After(evaluation)
					}
					assert.NoError(t, m.train(ctx, 4))
					assert.Equal(t, 4, j.Size())
				})
			})
		})
	}
}

// admitWithinCall brings a waiting process into the whole group, as Recover does with a spare in the middle of a call.
// The process then waits there for the next call of Next.
func admitWithinCall(ctx context.Context, t *testing.T, j *Job) {
	for !j.inSubgroup() {
		compute()
		_, err := j.admit(ctx)
		require.NoError(t, err)
	}
}

// A joining rank waits in the whole group while the two others compute for longer than all limits. Whatever happens to
// that rank, it must not cost the job one of the others.
func TestJoiningRankNeverEvictsRankWithState(t *testing.T) {
	const computation = 30 * time.Second
	for name, test := range map[string]struct {
		opTimeout time.Duration
		deadline  time.Duration // of the joining rank
		aborts    bool          // the whole group fails while the others compute
		lag       time.Duration // by which rank 1 computes longer than rank 0
		wantSize  int
	}{
		"it waits":             {opTimeout: 2 * time.Second, deadline: time.Hour, wantSize: 3},
		"its group fails":      {opTimeout: 2 * time.Second, deadline: time.Hour, aborts: true, wantSize: 3},
		"its deadline expires": {deadline: 10 * time.Second, lag: 20 * time.Second, wantSize: 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log logBuffer
				limits := allreduce.Config{OpTimeout: test.opTimeout, JoinTimeout: 5 * time.Second}
				c := newVirtualCluster(t, Config{Group: limits}, log.option())

				joiner := func(ctx context.Context, group allreduce.Config) error {
					ctx, cancel := context.WithTimeout(ctx, test.deadline)
					defer cancel()

					group.ReductionOrder = allreduce.RankOrder // as on the ranks of c.run
					group.OpTimeout = limits.OpTimeout
					group.JoinTimeout = limits.JoinTimeout
					j, err := Join(ctx, Config{Group: group, NoSignals: true})
					if test.wantSize == 2 {
						assert.ErrorIs(t, err, context.DeadlineExceeded)
						return nil
					}
					require.NoError(t, err)
					require.NoError(t, newModel(t, j).train(ctx, 3))
					return j.Close()
				}

				c.run(2, func(ctx context.Context, j *Job) {
					m := newModel(t, j)
					rank := j.Rank()
					require.NoError(t, m.train(ctx, 1))
					if rank == 0 {
						c.Start(2, 3, joiner)
					}
					admitWithinCall(ctx, t, j)

					<-time.After(time.Second)
					if test.aborts {
						j.whole.Abort(errCrashed)
					}
					<-time.After(computation + time.Duration(rank)*test.lag)

					require.NoError(t, m.train(ctx, 3))
					assert.Equal(t, test.wantSize, j.Size())
				})

				if name == "it waits" {
					assert.NotContains(t, log.String(), "continuing with the remaining ranks")
				}
			})
		})
	}
}

// A joining rank is stuck while it receives the state, and rank 1 crashes meanwhile. There is no OpTimeout.
func TestCrashWhileJoiningRankIsStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newVirtualCluster(t, Config{Group: allreduce.Config{JoinTimeout: 20 * time.Second}, CheckEvery: 1})
		released := make(chan struct{})
		joiner := func(ctx context.Context, j *Job) {
			m := newModel(t, j)
			assert.Error(t, j.Next(ctx, stuckState{m.state, released}))
		}

		c.run(2, func(ctx context.Context, j *Job) {
			m := newModel(t, j)
			rank := j.Rank()
			require.NoError(t, m.train(ctx, 1))
			if rank == 0 {
				c.start(2, 3, joiner)
			}
			admitWithinCall(ctx, t, j)

			if rank == 1 {
				doomed, cancel := context.WithCancel(ctx)
				time.AfterFunc(5*time.Second, cancel)
				assert.ErrorIs(t, m.train(doomed, 3), context.Canceled)
				return
			}

			defer close(released)
			require.NoError(t, m.train(ctx, 3))
			assert.Equal(t, 1, j.Size())
			assert.NoError(t, j.Close())
		})
	})
}
