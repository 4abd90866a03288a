package ddp

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// Three workers without ranks arrive 10 s apart, and train until all are in the job.
func TestWorkersWithoutRanks(t *testing.T) {
	const size = 3
	tests := []struct {
		name               string
		minSize, firstSize int
	}{
		{name: "the job needs all by default", firstSize: size},
		{name: "the job starts with MinSize", minSize: 2, firstSize: 2},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				withoutRank := allreducetest.Configure(func(c *allreduce.Config) { c.Rank = allreduce.AutoRank })
				c := newVirtualCluster(t, Config{Group: allreduce.Config{MinSize: tt.minSize}}, withoutRank)

				for worker := range size {
					c.start(worker, size, func(ctx context.Context, j *Job) {
						assert.Equal(t, worker >= tt.firstSize, j.Joining())
						if !j.Joining() {
							assert.Equal(t, tt.firstSize, j.Size())
						}

						m := newModel(t, j)
						for !j.started() || j.Size() < size {
							require.NoError(t, m.step(ctx, 1))
							compute()
						}
					})
					<-time.After(10 * time.Second)
				}
				c.Wait()
			})
		})
	}
}

// The only member is preempted while another worker waits. That one must not report that the job has finished.
func TestWaitingWorkerContinuesStoppedJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		withoutRank := allreducetest.Configure(func(c *allreduce.Config) { c.Rank = allreduce.AutoRank })
		c := newVirtualCluster(t, Config{}, withoutRank)
		dir := testenv.TempDir(t)

		resumedAt := -1
		c.run(1, func(ctx context.Context, j *Job) {
			require.NoError(t, j.Resume(ctx, dir, Tensors{}))
			c.start(0, 1, func(ctx context.Context, j *Job) {
				require.NoError(t, j.Resume(ctx, dir, Tensors{}))
				resumedAt = j.Step()
			})

			for range 100 {
				require.NoError(t, j.Next(ctx, Tensors{}))
				j.EndStep()
				compute()
			}
			j.Leave()
			require.ErrorIs(t, j.Next(ctx, Tensors{}), ErrStopped)
			require.NoError(t, j.Checkpoint(ctx, Tensors{}))
		})
		assert.Equal(t, 100, resumedAt)
	})
}
