package ddp

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/rendezvous"
)

const (
	shortJoinTimeout = 3 * time.Second

	// longEpoch is a time without a call of Next. It ends between two expiries of the join timeout.
	longEpoch = 4*shortJoinTimeout + time.Second
)

func newImpatientCluster(t *testing.T) *cluster {
	return newVirtualCluster(t, Config{Group: allreduce.Config{JoinTimeout: shortJoinTimeout}})
}

// joinImpatiently is Join with a short join timeout.
func joinImpatiently(ctx context.Context, group allreduce.Config) (*Job, error) {
	return Join(ctx, Config{Group: impatient(group), NoSignals: true})
}

// impatient returns group with the settings of newImpatientCluster.
func impatient(group allreduce.Config) allreduce.Config {
	group.JoinTimeout = shortJoinTimeout
	group.ReductionOrder = allreduce.RankOrder
	return group
}

// duringLongEpoch runs a job of two ranks. After the first step, rank 1 fails, and replacement takes its place. Rank 0
// calls afterward at the end of a long epoch.
func duringLongEpoch(t *testing.T, replacement func(context.Context, allreduce.Config), afterward func(context.Context, *model)) {
	c := newImpatientCluster(t)
	c.run(2, func(ctx context.Context, j *Job) {
		m := newModel(t, j)
		require.NoError(t, m.step(ctx, 1))
		if j.Rank() == 1 {
			_ = crash(j)
			return
		}

		require.NoError(t, m.step(ctx, 1))
		c.Start(1, 2, func(ctx context.Context, group allreduce.Config) error {
			replacement(ctx, group)
			return nil
		})
		<-time.After(longEpoch)
		afterward(ctx, m)
	})
}

func TestReplacementWaitsForLongEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		finish := func(ctx context.Context, m *model) {
			require.NoError(t, m.train(ctx, 3))
			assert.Equal(t, 2, m.job.Size())
			assert.EqualValues(t, 3, m.weights[0])
		}

		duringLongEpoch(t, func(ctx context.Context, group allreduce.Config) {
			j, err := joinImpatiently(ctx, group)
			require.NoError(t, err)
			finish(ctx, newModel(t, j))
			assert.NoError(t, j.Close())
		}, finish)
	})
}

func TestReplacementStopsWaiting(t *testing.T) {
	const deadline = 2*shortJoinTimeout + time.Second
	finish := func(context.Context, *model) {}
	die := func(_ context.Context, m *model) {
		_ = m.job.Config().Group.Store.Close() // so that the rank cannot announce its departure
		_ = crash(m.job)
	}

	for name, test := range map[string]struct {
		join             func(context.Context, allreduce.Config) (*Job, error)
		afterward        func(context.Context, *model)
		want             error
		earliest, latest time.Duration
	}{
		"job finishes": {
			join:      joinImpatiently,
			afterward: finish,
			want:      ErrFinished,
			earliest:  longEpoch,
			latest:    longEpoch + shortJoinTimeout,
		},
		"job dies": {
			join:      joinImpatiently,
			afterward: die,
			want:      allreduce.ErrTimeout,
			earliest:  longEpoch,
			latest:    longEpoch + 2*shortJoinTimeout,
		},
		"context is done": {
			join: func(ctx context.Context, group allreduce.Config) (*Job, error) {
				ctx, cancel := context.WithTimeout(ctx, deadline)
				defer cancel()
				return joinImpatiently(ctx, group)
			},
			afterward: finish,
			want:      context.DeadlineExceeded,
			earliest:  deadline,
			latest:    deadline + time.Second,
		},
		"plain Join": {
			join: func(ctx context.Context, group allreduce.Config) (*Job, error) {
				_, err := allreduce.Join(ctx, impatient(group))
				return nil, err
			},
			afterward: finish,
			want:      allreduce.ErrTimeout,
			earliest:  shortJoinTimeout,
			latest:    shortJoinTimeout + time.Second,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				duringLongEpoch(t, func(ctx context.Context, group allreduce.Config) {
					start := time.Now()
					_, err := test.join(ctx, group)
					assert.ErrorIs(t, err, test.want)
					assert.WithinRange(t, time.Now(), start.Add(test.earliest), start.Add(test.latest))
				}, test.afterward)
			})
		})
	}
}

// The job evicts a joining rank that is slow to call Next, and is in a long epoch when that rank joins again.
func TestRejoiningRankWaitsForLongEpoch(t *testing.T) {
	for name, want := range map[string]error{"job continues": nil, "job finishes": ErrFinished} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newImpatientCluster(t)
				evicted := make(chan struct{})
				joiner := func(ctx context.Context, j *Job) {
					m := newModel(t, j)
					<-evicted
					assert.ErrorIs(t, m.step(ctx, 1), want)
				}

				c.run(1, func(ctx context.Context, j *Job) {
					m := newModel(t, j)
					c.start(1, 2, joiner)
					for first := j.whole; j.whole == first; compute() {
						require.NoError(t, m.step(ctx, 1))
					}
					close(evicted)

					<-time.After(longEpoch)
					if want == nil {
						require.NoError(t, m.step(ctx, 1))
						assert.Equal(t, 2, j.Size())
					}
				})
			})
		})
	}
}

func TestFirstLaunchTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newImpatientCluster(t)
		c.Start(0, 2, func(ctx context.Context, group allreduce.Config) error {
			start := time.Now()
			_, err := joinImpatiently(ctx, group)
			assert.ErrorIs(t, err, allreduce.ErrTimeout)
			assert.WithinDuration(t, start.Add(shortJoinTimeout), time.Now(), time.Second)
			return nil
		})
		c.Wait()
	})
}

func TestDuplicateRankTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newImpatientCluster(t)
		c.run(2, func(_ context.Context, j *Job) {
			if j.Rank() == 1 {
				c.Start(1, 2, func(ctx context.Context, group allreduce.Config) error {
					start := time.Now()
					_, err := joinImpatiently(ctx, group)
					assert.ErrorIs(t, err, rendezvous.ErrInUse)
					assert.WithinDuration(t, start.Add(shortJoinTimeout), time.Now(), time.Second)
					return nil
				})
			}
			<-time.After(longEpoch)
		})
	})
}

func TestReplacementNoticesLossOfStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var store rendezvous.Store
		started := make(chan struct{})
		duringLongEpoch(t, func(ctx context.Context, group allreduce.Config) {
			store = group.Store
			close(started)

			start := time.Now()
			_, err := joinImpatiently(ctx, group)
			assert.ErrorIs(t, err, rendezvous.ErrClosed)
			assert.WithinDuration(t, start.Add(longEpoch), time.Now(), time.Second)
		}, func(context.Context, *model) {
			<-started
			assert.NoError(t, store.Close())
		})
	})
}
