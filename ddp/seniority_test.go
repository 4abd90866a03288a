package ddp

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp/adapter"
)

// Each function differs on the rank that has joined, for which odd is 1 instead of 0.
func TestJuniorRankFailsAlone(t *testing.T) {
	for want, f := range map[string]func(ctx context.Context, m *model, odd int) error{
		"rank 2 is computing a mean": func(ctx context.Context, m *model, odd int) error {
			if odd == 0 {
				return m.step(ctx, 1)
			}
			_, err := m.job.Mean(ctx, 1, 1)
			return err
		},
		"gradients of different sizes": func(ctx context.Context, m *model, odd int) error {
			_, err := newReducer[float32](t, m.job, 1+odd).Run(ctx, func() error { return nil })
			return err
		},
		"rank 2 has a sampler": func(ctx context.Context, m *model, odd int) error {
			(&Sampler{samples: 9, batchSize: 3, seed: uint64(odd)}).Shard(m.job)
			return adapter.Of(m.job).Exchange(ctx, adapter.Note{}, func(adapter.Round) error { return nil })
		},
		"rank 2 has tensor": func(ctx context.Context, m *model, odd int) error {
			return m.job.Sync(ctx, Tensors{NewTensor("x", make([]int, 1+odd))})
		},
	} {
		var log logBuffer
		newCluster(t, Config{}, log.option()).runWithJoiner(2, func(ctx context.Context, m *model) {
			odd := m.job.JoinedAt()
			err := f(ctx, m, odd)
			if odd == 1 {
				assert.ErrorContains(t, err, want)
				return
			}

			require.NoError(t, err, want)
			assert.Equal(t, 2, m.job.Size())
			assert.Zero(t, m.job.history.closeSeenIn)
			assert.NoError(t, m.step(ctx, 1))
		})
		assert.Contains(t, log.String(), want)
		assert.Equal(t, 1, strings.Count(log.String(), "continuing with the remaining ranks"), "the first recovery must drop it")
	}
}

func TestRequire(t *testing.T) {
	newCluster(t, Config{}).runWithJoiner(2, func(ctx context.Context, m *model) {
		j := m.job
		requireSame := func(value int) error {
			return adapter.Of(j).Exchange(ctx, adapter.Note{uint64(value)}, func(r adapter.Round) error {
				differs := func(rank int) bool { return r.Note(rank) != r.Note(r.Senior()) }
				return r.Require(r.Senior(), differs, func(rank int) error {
					return fmt.Errorf("%w: rank %d differs", allreduce.ErrMismatch, rank)
				})
			})
		}

		err := requireSame(j.JoinedAt())
		if j.JoinedAt() > 0 {
			assert.ErrorContains(t, err, "rank 2 differs")
			return
		}
		require.NoError(t, err)
		assert.Equal(t, 2, j.Size())

		assert.ErrorContains(t, requireSame(j.Rank()), "rank 1 differs", "among equals, all fail")
	})
}

// Two ranks join one after the other. The first gets the lowest rank, so that ranks and seniority differ.
func TestSeniority(t *testing.T) {
	c := newCluster(t, Config{})
	var member func(joinedAt int) func(context.Context, *Job)
	member = func(joinedAt int) func(context.Context, *Job) {
		return func(ctx context.Context, j *Job) {
			m := newModel(t, j)
			require.NoError(t, m.step(ctx, 1))
			if joinedAt == 1 {
				c.start(2, 3, member(2))
			}
			for adapter.Of(j).Admissions() < 2 {
				require.NoError(t, m.step(ctx, 1))
			}
			assert.Equal(t, joinedAt, j.JoinedAt())
			assert.Equal(t, []int{1, 0, 2}[joinedAt], j.Rank())

			require.NoError(t, adapter.Of(j).Exchange(ctx, adapter.Note{}, func(r adapter.Round) error {
				assert.Equal(t, 1, r.Senior())
				assert.Equal(t, 0, r.SeniorAmong(func(rank int) bool { return rank != 1 }))
				assert.Equal(t, -1, r.SeniorAmong(func(int) bool { return false }))
				assert.Equal(t, joinedAt, int(j.statuses[j.Rank()].joinedAt))
				assert.Equal(t, joinedAt == 2, r.IsJunior(j.Rank(), 0))
				return nil
			}))

			x := []int{joinedAt}
			require.NoError(t, j.Sync(ctx, Tensors{NewTensor("x", x)}))
			assert.Equal(t, []int{0}, x)
			assert.NoError(t, j.Save(ctx, m.state, func() error {
				assert.Zero(t, joinedAt)
				return nil
			}))

			// The junior ranks outvote the senior one.
			m.weights[0] += float32(min(joinedAt, 1))
			err := j.Check(ctx, m.state)
			assert.ErrorIs(t, err, ErrDiverged)
			assert.ErrorContains(t, err, `tensor "a" on rank 1`)
		}
	}

	c.run(2, func(ctx context.Context, j *Job) {
		if j.Rank() == 0 {
			_ = crash(j)
			return
		}
		require.NoError(t, j.Do(ctx, func(*allreduce.Group) error { return nil })) // removes rank 0
		c.start(0, 2, member(1))
		member(0)(ctx, j)
	})
}

func TestCollectivesOfNext(t *testing.T) {
	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		operations := func() uint64 {
			before := j.group.FlightRecord().Collectives
			require.NoError(t, j.Next(ctx, Tensors{}))
			return j.group.FlightRecord().Collectives - before
		}
		require.NoError(t, j.Next(ctx, Tensors{}))
		assert.EqualValues(t, 2, operations(), "the exchange and Grow")
	})
}

func TestFailAfterClose(t *testing.T) {
	for name, end := range map[string]func(context.Context, *model){
		"close":           func(context.Context, *model) {},
		"crash":           func(_ context.Context, m *model) { _ = crash(m.job) },
		"leave and close": func(_ context.Context, m *model) { m.job.Leave() },
		"leave": func(ctx context.Context, m *model) {
			m.job.Leave()
			assert.ErrorIs(t, m.step(ctx, 1), ErrLeft)
		},
	} {
		newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
			m := newModel(t, j)
			require.NoError(t, m.train(ctx, 1))
			if j.Rank() == 0 {
				end(ctx, m)
				return
			}

			adapter.Of(j).FailAfterClose(io.EOF)
			if err := j.Next(ctx, m.state); name == "close" {
				assert.ErrorIs(t, err, io.EOF)
			} else {
				assert.NoError(t, err, name)
			}
		})
	}
}

// Rank 1 returns an error while the others go on into a collective.
func TestExchangeRepeatsWithoutFailedRank(t *testing.T) {
	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		require.NoError(t, j.Next(ctx, Tensors{}))
		rank := uint64(j.Rank())

		var seen []adapter.Note
		err := adapter.Of(j).Exchange(ctx, adapter.Note{7: rank}, func(r adapter.Round) error {
			if rank == 1 {
				return io.ErrUnexpectedEOF
			}
			seen = nil
			for other := range r.Group().Size() {
				seen = append(seen, r.Note(other))
			}
			return r.Group().Barrier(ctx)
		})
		if rank == 1 {
			assert.ErrorIs(t, err, io.ErrUnexpectedEOF)
			return
		}

		require.NoError(t, err)
		assert.Equal(t, []adapter.Note{{7: 0}, {7: 2}}, seen)
		j.EndStep()
		assert.Equal(t, 1, j.Step())
	})
}

// The replacement of rank 0 gets its number, but not the lead.
func TestIsLeader(t *testing.T) {
	c := newCluster(t, Config{})
	var rank func(context.Context, *Job)
	rank = func(ctx context.Context, j *Job) {
		m := newModel(t, j)
		assert.Equal(t, j.Rank() == 0 && !j.Joining(), j.IsLeader())
		require.NoError(t, m.step(ctx, 1))
		if j.launchRank == 0 && j.JoinedAt() == 0 {
			_ = crash(j)
			assert.False(t, j.IsLeader())
			c.start(0, 3, rank)
			return
		}

		for adapter.Of(j).Admissions() == 0 {
			require.NoError(t, m.step(ctx, 1))
		}
		assert.Equal(t, j.launchRank == 1, j.IsLeader())
	}
	c.run(3, rank)
}

// The leader may have been writing the program's results by itself.
func TestCloseWarnsOfFailedLeader(t *testing.T) {
	for victim := range 2 {
		var log logBuffer
		trained := make(chan struct{}) // so that the survivor does not notice the crash in its last step
		newCluster(t, Config{}, log.option()).run(2, func(ctx context.Context, j *Job) {
			assert.NoError(t, newModel(t, j).train(ctx, 2))
			if j.Rank() == victim {
				<-trained
				_ = crash(j)
				return
			}

			close(trained)
			assert.NoError(t, j.Close())
		})

		const warning = "the leader has failed after the job's last call"
		if victim == 0 {
			assert.Contains(t, log.String(), warning)
		} else {
			assert.NotContains(t, log.String(), warning)
		}
	}
}
