package ddp

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// A hookedFile calls a function before each write, whose error fails the write.
type hookedFile struct {
	file   io.Writer
	before func() error
}

func (f hookedFile) Write(b []byte) (int, error) {
	if err := f.before(); err != nil {
		return 0, err
	}
	return f.file.Write(b)
}

// beforeWrites hooks the files of the checkpoints that j begins from now on.
func beforeWrites(j *Job, f func() error) {
	j.wrapFile = func(file io.Writer) io.Writer { return hookedFile{file, f} }
}

// slowDisk makes each write take longer than any timeout of a job. It needs virtual time.
func slowDisk() error {
	<-time.After(40 * time.Second)
	return nil
}

func fullDisk() error { return syscall.ENOSPC }

// A countingJob has a state in which every element is the step. The tensor "part" is sharded if the test asks for that.
type countingJob struct {
	*Job
	t           *testing.T
	whole, part []int64
	state       Tensors
}

const countingElements = 12

func resumeCounting(ctx context.Context, t *testing.T, j *Job, dir string, sharded bool) *countingJob {
	c := &countingJob{Job: j, t: t, whole: make([]int64, 1), part: make([]int64, countingElements)}
	c.state = Tensors{NewTensor("whole", c.whole), NewTensor("part", c.part)}
	if sharded {
		first, end := partition(countingElements, j.Rank(), j.Size())
		c.part = c.part[first:end]
		c.state[1] = NewTensor("part", c.part).Part(first, countingElements)
	}
	require.NoError(t, j.Resume(ctx, dir, c.state))
	return c
}

func (c *countingJob) takeStep(ctx context.Context) error {
	if err := c.Next(ctx, c.state); err != nil {
		return err
	}

	c.EndStep()
	c.whole[0]++
	for i := range c.part {
		c.part[i]++
	}
	return nil
}

func (c *countingJob) takeSteps(ctx context.Context, n int) {
	for range n {
		require.NoError(c.t, c.takeStep(ctx))
	}
}

// savedStep returns the step of the latest checkpoint of a countingJob after checking its contents, or -1.
func savedStep(t *testing.T, dir string) int {
	r, err := OpenCheckpoint(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return -1
	}
	require.NoError(t, err)
	defer r.Close()

	values := make([]int64, 1+countingElements)
	require.NoError(t, r.Read(NewTensor("whole", values[:1]), NewTensor("part", values[1:])))
	require.Equal(t, slices.Repeat([]int64{int64(r.Step())}, len(values)), values)
	return r.Step()
}

// forBothLayouts runs f in virtual time, with a new directory, for a replicated and a sharded state. writer is a rank
// that has something to write.
func forBothLayouts(t *testing.T, f func(t *testing.T, dir string, sharded bool, writer int)) {
	for writer, sharded := range []bool{false, true} {
		t.Run(fmt.Sprint("sharded=", sharded), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { f(t, testenv.TempDir(t), sharded, writer) })
		})
	}
}

func TestTrainingContinuesDuringWrite(t *testing.T) {
	forBothLayouts(t, func(t *testing.T, dir string, sharded bool, writer int) {
		newVirtualCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
			c := resumeCounting(ctx, t, j, dir, sharded)
			c.takeSteps(ctx, 2)

			release := make(chan struct{})
			if j.Rank() == writer {
				beforeWrites(j, func() error {
					<-release
					return nil
				})
			}
			require.NoError(t, j.StartCheckpoint(ctx, c.state))
			c.takeSteps(ctx, 3)
			assert.Equal(t, -1, j.DurableStep())
			assert.Equal(t, -1, savedStep(t, dir))

			c.takeSteps(ctx, 1) // all ranks have looked
			close(release)
			for j.DurableStep() < 0 {
				compute()
				c.takeSteps(ctx, 1)
			}
			assert.Equal(t, 2, j.DurableStep())
			assert.Equal(t, 2, savedStep(t, dir))
		})
	})
}

// Each call that follows a slow write waits for it.
func TestCallsWaitForWrite(t *testing.T) {
	forBothLayouts(t, func(t *testing.T, dir string, sharded bool, writer int) {
		c := newCluster(t, Config{NoSignals: true}, allreducetest.Timeout(time.Hour))
		c.run(3, func(ctx context.Context, j *Job) {
			c := resumeCounting(ctx, t, j, dir, sharded)
			if j.Rank() == writer {
				beforeWrites(j, slowDisk)
			}
			require.NoError(t, j.WaitCheckpoint(ctx))

			require.NoError(t, j.StartCheckpoint(ctx, c.state))
			require.NoError(t, j.WaitCheckpoint(ctx))
			assert.Equal(t, 0, j.DurableStep())
			assert.Equal(t, 0, savedStep(t, dir))

			for step := 1; step <= 3; step++ {
				c.takeSteps(ctx, 1)
				require.NoError(t, j.StartCheckpoint(ctx, c.state))
				assert.Equal(t, step-1, j.DurableStep())
			}

			require.NoError(t, j.Close())
			assert.Equal(t, 3, j.DurableStep())
			assert.Equal(t, 3, savedStep(t, dir))
		})
		assert.Len(t, readDir(t, dir), keptCheckpoints)
	})
}

// All ranks get the error once, and the failed write leaves nothing behind.
func TestFailedWriteInBackground(t *testing.T) {
	for name, call := range map[string]func(context.Context, *countingJob) error{
		"WaitCheckpoint":  func(ctx context.Context, c *countingJob) error { return c.WaitCheckpoint(ctx) },
		"StartCheckpoint": func(ctx context.Context, c *countingJob) error { return c.StartCheckpoint(ctx, c.state) },
		"Checkpoint":      func(ctx context.Context, c *countingJob) error { return c.Checkpoint(ctx, c.state) },
		"Close":           func(_ context.Context, c *countingJob) error { return c.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			forBothLayouts(t, func(t *testing.T, dir string, sharded bool, writer int) {
				newVirtualCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
					c := resumeCounting(ctx, t, j, dir, sharded)
					require.NoError(t, j.Checkpoint(ctx, c.state))
					c.takeSteps(ctx, 1)

					if j.Rank() == writer {
						beforeWrites(j, fullDisk)
					}
					require.NoError(t, j.StartCheckpoint(ctx, c.state))
					j.wrapFile = nil
					c.takeSteps(ctx, 2)
					assert.Equal(t, 0, j.DurableStep())

					assert.ErrorContains(t, call(ctx, c), fmt.Sprintf("step 1: save on rank %d: %v", writer, syscall.ENOSPC))
				})

				want := []int{0}
				if name == "StartCheckpoint" || name == "Checkpoint" {
					want = []int{0, 3}
				}
				assert.Equal(t, slices.Max(want), savedStep(t, dir))
				assert.Len(t, readDir(t, dir), len(want))
			})
		})
	}
}

// The survivors of a replicated job continue, and get an error only if they rely on the lost checkpoint.
func TestWriterFailsInBackground(t *testing.T) {
	for name, test := range map[string]struct {
		then  func(context.Context, *countingJob) error
		want  error
		saved int
	}{
		"waits":       {func(ctx context.Context, c *countingJob) error { return c.WaitCheckpoint(ctx) }, errWriterLost, -1},
		"closes":      {func(_ context.Context, c *countingJob) error { return c.Close() }, errWriterLost, -1},
		"saves again": {func(ctx context.Context, c *countingJob) error { return c.StartCheckpoint(ctx, c.state) }, nil, 2},
	} {
		t.Run(name, func(t *testing.T) {
			dir := testenv.TempDir(t)
			newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
				c := resumeCounting(ctx, t, j, dir, false)
				isWriter := j.IsLeader()
				beforeWrites(j, func() error { return errCrashed })
				require.NoError(t, j.StartCheckpoint(ctx, c.state))
				j.wrapFile = nil

				c.takeSteps(ctx, 1)
				if isWriter {
					_ = crash(j)
					assert.ErrorIs(t, j.Close(), errCrashed, "its own write has failed")
					return
				}
				c.takeSteps(ctx, 1)
				assert.ErrorIs(t, test.then(ctx, c), test.want)
			})
			assert.Equal(t, test.saved, savedStep(t, dir))
		})
	}
}

// A checkpoint that the job knows to be durable does not count as lost with its writer.
func TestWriterFailsAfterWrite(t *testing.T) {
	dir := testenv.TempDir(t)
	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		c := resumeCounting(ctx, t, j, dir, false)
		require.NoError(t, j.StartCheckpoint(ctx, c.state))
		isWriter := j.IsLeader()
		j.background.join()
		c.takeSteps(ctx, 2)

		if isWriter {
			_ = crash(j)
			return
		}
		assert.NoError(t, j.WaitCheckpoint(ctx))
		assert.Equal(t, 0, j.DurableStep())
	})
}

func TestWriterFinishesBeforeItLeaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := testenv.TempDir(t)
		newCluster(t, Config{NoSignals: true}, allreducetest.Timeout(time.Hour)).run(2, func(ctx context.Context, j *Job) {
			c := resumeCounting(ctx, t, j, dir, false)
			c.takeSteps(ctx, 1)
			beforeWrites(j, slowDisk)
			require.NoError(t, j.StartCheckpoint(ctx, c.state))

			if j.IsLeader() {
				j.Leave()
				assert.ErrorIs(t, c.takeStep(ctx), ErrLeft)
			} else {
				c.takeSteps(ctx, 1)
				assert.NoError(t, j.WaitCheckpoint(ctx))
			}
			assert.Equal(t, 1, savedStep(t, dir))
		})
	})
}

// The rank has joined after the write has failed. It must not be the only one that carries on.
func TestJoiningRankGetsFailureOfWrite(t *testing.T) {
	testJoiningRankGetsFailure(t, func(ctx context.Context, j *Job) error { return j.WaitCheckpoint(ctx) })
	testJoiningRankGetsFailure(t, func(_ context.Context, j *Job) error { return j.Close() })
}

func testJoiningRankGetsFailure(t *testing.T, call func(context.Context, *Job) error) {
	synctest.Test(t, func(t *testing.T) {
		dir := testenv.TempDir(t)
		cluster := newVirtualCluster(t, Config{})
		finish := func(ctx context.Context, c *countingJob) {
			for c.Size() == 1 || c.Step() < 2 {
				compute()
				c.takeSteps(ctx, 1)
			}
			assert.ErrorContains(t, call(ctx, c.Job), syscall.ENOSPC.Error())
		}

		cluster.run(1, func(ctx context.Context, j *Job) {
			c := resumeCounting(ctx, t, j, dir, false)
			beforeWrites(j, fullDisk)
			require.NoError(t, j.StartCheckpoint(ctx, c.state))
			c.takeSteps(ctx, 2)

			cluster.start(1, 2, func(ctx context.Context, j *Job) {
				c := resumeCounting(ctx, t, j, dir, false)
				c.takeSteps(ctx, 1)
				finish(ctx, c)
			})
			finish(ctx, c)
		})
	})
}

// One rank comes to Close much later than the others, as a leader does that exports the model.
func TestRanksCloseFarApart(t *testing.T) {
	for _, disk := range []func() error{slowDisk, func() error { return nil }} {
		for late := range 2 {
			forBothLayouts(t, func(t *testing.T, dir string, sharded bool, writer int) {
				newCluster(t, Config{NoSignals: true}, allreducetest.Timeout(time.Hour)).run(3, func(ctx context.Context, j *Job) {
					c := resumeCounting(ctx, t, j, dir, sharded)
					c.takeSteps(ctx, 1)
					if j.Rank() == writer {
						beforeWrites(j, disk)
					}
					require.NoError(t, j.StartCheckpoint(ctx, c.state))

					if j.Rank() == late {
						<-time.After(closeTimeout + time.Second)
					}
					assert.NoError(t, j.Close())
					assert.Equal(t, 1, savedStep(t, dir))
				})
			})
		}
	}
}

func TestWriterClosesWhileOthersContinue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := testenv.TempDir(t)
		newCluster(t, Config{NoSignals: true}, allreducetest.Timeout(time.Hour)).run(2, func(ctx context.Context, j *Job) {
			c := resumeCounting(ctx, t, j, dir, false)
			c.takeSteps(ctx, 1)
			isWriter := j.IsLeader()
			beforeWrites(j, slowDisk)
			require.NoError(t, j.StartCheckpoint(ctx, c.state))

			if !isWriter {
				c.takeSteps(ctx, 1)
				assert.NoError(t, j.WaitCheckpoint(ctx))
				assert.Equal(t, 1, j.DurableStep())
			}
		})
	})
}

// A mismatch ends the job, so the rank cannot recover and ask the writer.
func TestCloseReportsCheckpointInDoubt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := testenv.TempDir(t)
		newVirtualCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
			c := resumeCounting(ctx, t, j, dir, false)
			require.NoError(t, j.StartCheckpoint(ctx, c.state))
			compute()

			if j.IsLeader() {
				j.group.Abort(allreduce.ErrMismatch)
				return
			}
			assert.ErrorContains(t, j.Close(), "the checkpoint of step 0 may be incomplete")
		})
	})
}

func TestChangeAfterStartCheckpoint(t *testing.T) {
	forBothLayouts(t, func(t *testing.T, dir string, sharded bool, writer int) {
		newCluster(t, Config{NoSignals: true}, allreducetest.Timeout(time.Hour)).run(3, func(ctx context.Context, j *Job) {
			c := resumeCounting(ctx, t, j, dir, sharded)
			require.NoError(t, j.Checkpoint(ctx, c.state))
			c.takeSteps(ctx, 1)

			if j.Rank() == writer {
				beforeWrites(j, slowDisk)
			}
			require.NoError(t, j.StartCheckpoint(ctx, c.state))
			c.part[0]++
			assert.ErrorIs(t, j.Next(ctx, c.state), allreduce.ErrInvalid)
		})
		assert.Equal(t, 0, savedStep(t, dir))
	})
}

// The process may exit at any time after a stop.
func TestStartCheckpointWaitsAfterStop(t *testing.T) {
	forBothLayouts(t, func(t *testing.T, dir string, sharded bool, _ int) {
		newVirtualCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
			c := resumeCounting(ctx, t, j, dir, sharded)
			c.takeSteps(ctx, 1)
			j.Stop()
			require.ErrorIs(t, c.takeStep(ctx), ErrStopped)

			beforeWrites(j, func() error {
				compute()
				return nil
			})
			require.NoError(t, j.StartCheckpoint(ctx, c.state))
			assert.Equal(t, 1, j.DurableStep())
			assert.Equal(t, 1, savedStep(t, dir))
		})
	})
}

func TestStartCheckpointWithoutSharedDirectory(t *testing.T) {
	dirs := []string{testenv.TempDir(t), testenv.TempDir(t), testenv.TempDir(t)}
	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		c := resumeCounting(ctx, t, j, dirs[j.Rank()], true)
		c.takeSteps(ctx, 1)
		require.NoError(t, j.StartCheckpoint(ctx, c.state))
		assert.Equal(t, 1, j.DurableStep())
	})

	assert.Equal(t, 1, savedStep(t, dirs[0]))
	assert.Len(t, readDir(t, dirs[0]), 1)
	assert.Empty(t, readDir(t, dirs[1]))
}

// Whatever becomes of the second write of a step, the directory has one valid checkpoint of that step.
func TestShardedStepIsSavedAgain(t *testing.T) {
	dir := testenv.TempDir(t)
	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		c := resumeCounting(ctx, t, j, dir, true)
		require.NoError(t, j.Checkpoint(ctx, c.state))
		c.takeSteps(ctx, 1)
		require.NoError(t, j.Checkpoint(ctx, c.state))

		beforeWrites(j, func() error {
			assert.Equal(t, 1, savedStep(t, dir))
			return fullDisk()
		})
		for range 2 {
			assert.ErrorIs(t, j.Checkpoint(ctx, c.state), syscall.ENOSPC)
		}

		j.wrapFile = nil
		require.NoError(t, j.Checkpoint(ctx, c.state))
		want := []string{checkpointID{j.fence(), 0}.name(shardedName), checkpointID{j.fence(), 1}.name(shardedName)}
		assert.ElementsMatch(t, want, slices.Collect(maps.Keys(readDir(t, dir))))
	})
}

// Ranks write and read only their own parts, and keep a copy of no more than those.
func TestEachRankWritesItsOwnParts(t *testing.T) {
	random := testenv.Rand(t)
	wholes := Tensors{NewTensor("a", randomBytes(random, 2*pieceBytes+5)), NewTensor("b", randomBytes(random, 1000))}
	dir := testenv.TempDir(t)
	putCheckpoint(t, dir, checkpointID{fence: 1}, wholes...)

	for range 5 {
		seed := random.Uint64()
		newCluster(t, Config{}).run(1+random.IntN(5), func(ctx context.Context, j *Job) {
			want := partsOf(j, seed, wholes)
			state := clearAll(partsOf(j, seed, wholes))
			require.NoError(t, j.Resume(ctx, dir, state))
			own := slices.Concat(state[0].Data, state[1].Data)
			require.True(t, bytes.Equal(slices.Concat(want[0].Data, want[1].Data), own))

			require.NoError(t, j.StartCheckpoint(ctx, state))
			require.NoError(t, j.WaitCheckpoint(ctx))
			if j.Size() == 1 || len(own) == 0 {
				return
			}

			written, err := os.ReadFile(filepath.Join(latestCheckpoint(t, dir), partFileName(j.Rank())))
			require.NoError(t, err)
			assert.True(t, bytes.Equal(own, written))
			assert.Equal(t, len(own), j.snapshot.block.Memory().Len())
		})
	}
}
