package ddp

import (
	"context"
	"io"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp/adapter"
)

// A writeCounter counts the calls of write by the initial rank of the caller.
type writeCounter [3]atomic.Int32

func (w *writeCounter) by(rank int) func() error {
	return func() error {
		w[rank].Add(1)
		return nil
	}
}

func (w *writeCounter) counts() [3]int32 { return [3]int32{w[0].Load(), w[1].Load(), w[2].Load()} }

func TestSaveWritesOnce(t *testing.T) {
	trained := func(ctx context.Context, m *model) { require.NoError(t, m.train(ctx, 1)) }
	crashesInCommit := func(victim int) func(context.Context, *model) {
		return func(ctx context.Context, m *model) {
			trained(ctx, m)
			if m.job.Rank() == victim {
				m.job.barrier = func(*allreduce.Group, context.Context) error { return crash(m.job) }
			}
		}
	}
	firstLeaves := func(ctx context.Context, m *model) {
		trained(ctx, m)
		if m.job.Rank() == 0 {
			m.job.Leave()
		}
		_ = m.job.Next(ctx, m.state)
	}

	tests := map[string]struct {
		before func(context.Context, *model)
		want   [3]error
		writes [3]int32
	}{
		"healthy":       {before: trained, writes: [3]int32{1, 0, 0}},
		"writer fails":  {before: crashesInCommit(0), want: [3]error{errCrashed}, writes: [3]int32{1, 1, 0}},
		"another fails": {before: crashesInCommit(1), want: [3]error{1: errCrashed}, writes: [3]int32{1, 0, 0}},
		"left":          {before: firstLeaves, want: [3]error{ErrLeft}, writes: [3]int32{0, 1, 0}},
		"stopped": {
			before: func(ctx context.Context, m *model) {
				m.job.Stop()
				assert.ErrorIs(t, m.train(ctx, 1), ErrStopped)
			},
			writes: [3]int32{1, 0, 0},
		},
		"before Next": {
			before: func(_ context.Context, m *model) {
				m.weights[0] = float32(m.job.Rank())
				assert.NoError(t, adapter.Of(m.job).SetStep(min(m.job.Rank(), 1)))
			},
			writes: [3]int32{0, 1, 0},
		},
		"diverged": {
			before: func(ctx context.Context, m *model) {
				trained(ctx, m)
				m.weights[0] = float32(m.job.Rank())
			},
			want: [3]error{ErrDiverged, ErrDiverged, ErrDiverged},
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			var writes writeCounter
			newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
				m := newModel(t, j)
				rank := j.Rank()
				test.before(ctx, m)
				assert.ErrorIs(t, j.Save(ctx, m.state, writes.by(rank)), test.want[rank])
			})
			assert.Equal(t, test.writes, writes.counts())
		})
	}
}

// The error reaches rank 1 although it misses the commit, and the job continues.
func TestSaveReturnsWriteError(t *testing.T) {
	committed := make(chan struct{})
	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		m := newModel(t, j)
		rank := j.Rank()
		require.NoError(t, m.train(ctx, 1))

		splitCommit(j, committed)
		err := j.Save(ctx, m.state, func() error { return io.ErrShortWrite })
		if rank < 2 {
			assert.ErrorContains(t, err, "save on rank 0: short write")
			assert.NoError(t, m.train(ctx, 2))
		}
	})
}

// Rank 2 requests a save, and fails in its commit. Rank 1 misses that commit.
func TestRequestSave(t *testing.T) {
	var writes writeCounter
	committed := make(chan struct{})
	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		m := newModel(t, j)
		rank := j.Rank()
		require.NoError(t, m.train(ctx, 1))
		if rank == 2 {
			adapter.Of(j).RequestSave()
		}
		assert.False(t, adapter.Of(j).SaveRequested())

		for range 2 {
			require.NoError(t, m.step(ctx, 1))
			assert.True(t, adapter.Of(j).SaveRequested())
		}

		adapter.Of(j).RequestSave() // the same Save satisfies this request
		splitCommit(j, committed)
		err := j.Save(ctx, m.state, writes.by(rank))
		if rank < 2 {
			require.NoError(t, err)
			assert.False(t, adapter.Of(j).SaveRequested())
			require.NoError(t, m.step(ctx, 1))
			assert.False(t, adapter.Of(j).SaveRequested())
		}
	})
	assert.Equal(t, [3]int32{1, 0, 0}, writes.counts())
}

// Rank 2 requests a save and crashes at each operation of that Next in turn. The others must agree.
func TestRequestSaveThroughFailures(t *testing.T) {
	for operation := 2; operation <= 9; operation++ {
		var requested [3]bool
		newCluster(t, Config{}, allreducetest.FailRank(2, operation)).run(3, func(ctx context.Context, j *Job) {
			rank := j.Rank()
			if rank == 2 {
				adapter.Of(j).RequestSave()
			}
			if j.Next(ctx, Tensors{}) == nil {
				requested[rank] = adapter.Of(j).SaveRequested()
			}
		})
		assert.Equal(t, []bool{operation > 2, operation > 2}, requested[:2], "operation %d", operation)
	}
}

func TestCloseComparesStates(t *testing.T) {
	tests := map[string]struct {
		checkEvery int
		continues  bool // rank 2 starts a step instead of closing
		err        error
		want       string
	}{
		"all close":   {want: `replicas diverged: tensor "x" on rank 1`},
		"two close":   {continues: true, want: "replicas diverged: the final states of ranks"},
		"disabled":    {checkEvery: -1},
		"freed state": {err: io.ErrClosedPipe},
	}
	for name, test := range tests {
		newCluster(t, Config{CheckEvery: test.checkEvery}).run(3, func(ctx context.Context, j *Job) {
			x := []int{0}
			state := &lazyState{}
			require.NoError(t, j.Next(ctx, state))

			x[0] = j.Rank() % 2
			state.tensors = []Tensor{NewTensor("x", x)}
			state.err = test.err
			switch {
			case test.continues && j.Rank() == 2:
				assert.NoError(t, j.Next(ctx, state))
			case test.want == "":
				assert.NoError(t, j.Close(), name)
			default:
				err := j.Close()
				assert.ErrorIs(t, err, ErrDiverged, name)
				assert.ErrorContains(t, err, test.want, name)
			}
		})
	}
}

func TestDivergedJuniorRankFailsAll(t *testing.T) {
	newCluster(t, Config{}).runWithJoiner(1, func(_ context.Context, m *model) {
		m.weights[0] += float32(m.job.JoinedAt())
		assert.ErrorIs(t, m.job.Close(), ErrDiverged)
	})
}

func TestOneRankReadsNoTensors(t *testing.T) {
	newCluster(t, Config{CheckEvery: 1}).run(1, func(ctx context.Context, j *Job) {
		state := &lazyState{}
		assert.NoError(t, j.Next(ctx, state))
		assert.NoError(t, j.Sync(ctx, state))
		assert.NoError(t, j.Save(ctx, state, func() error { return nil }))
		assert.NoError(t, j.Close())
		assert.Zero(t, state.reads)
	})
}
