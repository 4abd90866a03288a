package ddp

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp/adapter"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// putCheckpoint writes a checkpoint as another job would have, and returns its path.
func putCheckpoint(t *testing.T, dir string, id checkpointID, tensors ...Tensor) string {
	path := checkpointDir(dir).pathAs(completeName, id)
	require.NoError(t, os.WriteFile(path, archiveOf(t, id.step, tensors), 0o600))
	return path
}

// readDir returns the contents of the files in dir, by name. Those of a directory are empty.
func readDir(t *testing.T, dir string) map[string]string {
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)

	files := map[string]string{}
	for _, entry := range entries {
		var data []byte
		if !entry.IsDir() {
			data, err = os.ReadFile(filepath.Join(dir, entry.Name()))
			require.NoError(t, err)
		}
		files[entry.Name()] = string(data)
	}
	return files
}

func counter(value int64) Tensor { return NewTensor("counter", []int64{value}) }

// The ranks have directories of their own, and only the checkpoint that the job uses appears in the log.
func TestResumeLogsItsCheckpoint(t *testing.T) {
	dirs := []string{testenv.TempDir(t), testenv.TempDir(t), testenv.TempDir(t)}
	resume := func() string {
		var log logBuffer
		newCluster(t, Config{}, log.option()).run(len(dirs), func(ctx context.Context, j *Job) {
			require.NoError(t, j.Resume(ctx, dirs[j.Rank()], Tensors{counter(0)}))
		})
		return log.String()
	}
	assert.NotContains(t, resume(), "checkpoint")

	putCheckpoint(t, dirs[0], checkpointID{fence: 1, step: 3}, counter(3))
	putCheckpoint(t, dirs[1], checkpointID{fence: 1, step: 7}, counter(7))
	log := resume()
	assert.Equal(t, 1, strings.Count(log, "resuming from a checkpoint"), log)
	assert.Regexp(t, `checkpoint-1-7\.zip"? step=7`, log)
}

func TestResumeRestoresAllTensors(t *testing.T) {
	dir := filepath.Join(testenv.TempDir(t), "new")
	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		state := Tensors(someTensors())
		assert.ErrorIs(t, j.Checkpoint(ctx, state), allreduce.ErrInvalid)
		require.NoError(t, j.Resume(ctx, dir, state))
		assert.ErrorIs(t, j.Resume(ctx, dir, state), allreduce.ErrInvalid)

		require.NoError(t, j.Next(ctx, state))
		j.EndStep()
		require.NoError(t, j.Checkpoint(ctx, state))
		assert.FileExists(t, filepath.Join(dir, fmt.Sprintf("checkpoint-%d-1.zip", j.fence())))
	})

	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		state := Tensors(someTensors())
		for _, tensor := range state {
			clear(tensor.Data)
		}
		require.NoError(t, j.Resume(ctx, dir, state))
		assert.Equal(t, Tensors(someTensors()), state)
		assert.Equal(t, 1, j.Step())
	})

	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		state := &lazyState{}
		require.NoError(t, j.Resume(ctx, dir, state))
		assert.Equal(t, fmt.Sprint(someTensors()), fmt.Sprint(state.tensors))
		for i, want := range someTensors() {
			assert.True(t, bytes.Equal(want.Data, state.tensors[i].Data), want.Name)
		}
	})
}

// No rank calls Next, as after the last step.
func TestResumeWithoutSharedDirectory(t *testing.T) {
	dirs := []string{testenv.TempDir(t), testenv.TempDir(t), testenv.TempDir(t)}
	putCheckpoint(t, dirs[1], checkpointID{fence: 1, step: 5}, counter(50))
	putCheckpoint(t, dirs[2], checkpointID{fence: 1, step: 7}, counter(70))

	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		state := Tensors{counter(0)}
		require.NoError(t, j.Resume(ctx, dirs[j.Rank()], state))
		assert.Equal(t, Tensors{counter(70)}, state)
		assert.Equal(t, 7, j.Step())
	})
}

// Only rank 1 can see the checkpoint, and an older one would fit.
// A program may compute its epoch from the step, or write a checkpoint, before its first Next.
func TestResumeOnJoiningRank(t *testing.T) {
	dir := testenv.TempDir(t)
	c := newCluster(t, Config{})
	state := func(value int64) Tensors { return Tensors{counter(value)} }

	joiner := func(ctx context.Context, j *Job) {
		own := state(0)
		require.NoError(t, j.Resume(ctx, dir, own))
		assert.Equal(t, state(7), own)
		assert.Equal(t, 5, j.Step())

		require.NoError(t, j.Checkpoint(ctx, own))
		require.NoError(t, j.Next(ctx, own))
		assert.NoError(t, j.Check(ctx, own))
	}

	c.run(1, func(ctx context.Context, j *Job) {
		own := state(7)
		require.NoError(t, adapter.Of(j).SetStep(5))
		require.NoError(t, j.Next(ctx, own))

		c.start(1, 2, joiner)
		for j.Size() == 1 {
			compute()
			require.NoError(t, j.Next(ctx, own))
		}
		assert.NoError(t, j.Check(ctx, own))
	})
	assert.Empty(t, readDir(t, dir))
}

func TestResumeRejects(t *testing.T) {
	latest := checkpointID{fence: 1, step: 2}
	tests := map[string]struct {
		id      checkpointID
		tensors []Tensor
		cut     bool
		want    string
	}{
		"truncated":    {latest, []Tensor{counter(1)}, true, "damaged: .*move it away"},
		"name":         {latest, []Tensor{NewTensor("c", []int64{1})}, false, `has tensor "c" .*state has tensor "counter".*another directory`},
		"shape":        {latest, []Tensor{NewTensor("counter", []int64{1}, 1, 1)}, false, `int64\[1 1\]`},
		"type":         {latest, []Tensor{NewTensor("counter", []float64{1})}, false, "float64"},
		"fewer":        {latest, nil, false, "it has no more tensors"},
		"more":         {latest, []Tensor{counter(1), counter(2)}, false, "the state has no more tensors"},
		"of later job": {checkpointID{fence: math.MaxUint64}, []Tensor{counter(1)}, false, "stop the later job"},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			dirs := []string{testenv.TempDir(t), testenv.TempDir(t), testenv.TempDir(t)}
			putCheckpoint(t, dirs[1], checkpointID{fence: 1, step: 1}, counter(1))
			path := putCheckpoint(t, dirs[1], test.id, test.tensors...)
			if test.cut {
				require.NoError(t, os.Truncate(path, 100))
			}
			before := readDir(t, dirs[1])

			newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
				state := Tensors{counter(0)}
				err := j.Resume(ctx, dirs[j.Rank()], state)
				require.ErrorContains(t, err, "rank 1 cannot resume from "+path)
				assert.Regexp(t, test.want, err)

				assert.Equal(t, err, j.Next(ctx, state))
				assert.Equal(t, err, j.Checkpoint(ctx, state))
			})
			assert.Equal(t, before, readDir(t, dirs[1]))
		})
	}
}

func TestCheckpointPrunes(t *testing.T) {
	dir := testenv.TempDir(t)
	newCluster(t, Config{}).run(1, func(ctx context.Context, j *Job) {
		state := Tensors{counter(0)}
		require.NoError(t, j.Resume(ctx, dir, state))

		earlier := checkpointID{fence: j.fence() - 1, step: 100}
		later := checkpointID{fence: j.fence() + 1}
		kept := []string{later.name(partialName), earlier.name(completeName) + ".bad", "notes"}
		for _, name := range append(kept, earlier.name(completeName), earlier.name(partialName)) {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
		}

		for range 11 { // the order of the steps is not that of the names
			require.NoError(t, j.Next(ctx, state))
			j.EndStep()
			require.NoError(t, j.Checkpoint(ctx, state))
		}

		files := readDir(t, dir)
		kept = append(kept, checkpointID{j.fence(), 10}.name(completeName), checkpointID{j.fence(), 11}.name(completeName))
		assert.Len(t, files, len(kept))
		for _, name := range kept {
			assert.Contains(t, files, name)
		}
	})
}

// A killed job has left these. The write fails, so they cannot have been deleted after it.
func TestLeftoversAreDeletedBeforeWrite(t *testing.T) {
	dir := checkpointDir(testenv.TempDir(t))
	newCluster(t, Config{}).run(1, func(ctx context.Context, j *Job) {
		require.NoError(t, j.Resume(ctx, string(dir), Tensors{}))
		for step := range 3 {
			putCheckpoint(t, string(dir), checkpointID{1, step})
		}
		require.NoError(t, os.WriteFile(dir.pathAs(partialName, checkpointID{2, 3}), nil, 0o600))
		for _, format := range []string{partialShardedName, deletedName} {
			require.NoError(t, os.MkdirAll(filepath.Join(dir.pathAs(format, checkpointID{2, 4}), "file"), 0o700))
		}

		obstacle := dir.pathAs(partialName, checkpointID{fence: j.fence()})
		require.NoError(t, os.Mkdir(obstacle, 0o700))
		require.ErrorContains(t, j.Checkpoint(ctx, Tensors{}), obstacle)
		require.NoError(t, os.Remove(obstacle))
	})
	assert.ElementsMatch(t, []string{"checkpoint-1-1.zip", "checkpoint-1-2.zip"}, slices.Collect(maps.Keys(readDir(t, string(dir)))))
}

// A later job may publish a checkpoint just after this one has looked for any.
func TestPruneKeepsLaterCheckpoints(t *testing.T) {
	dir := testenv.TempDir(t)
	for _, id := range []checkpointID{{1, 5}, {2, 1}, {2, 2}} {
		putCheckpoint(t, dir, id)
	}
	require.NoError(t, checkpointDir(dir).prune(checkpointID{1, 5}))
	assert.Len(t, readDir(t, dir), 3)
}

// Only the writer can see the checkpoint of the later job.
func TestCheckpointAfterLaterJob(t *testing.T) {
	dirs := []string{testenv.TempDir(t), testenv.TempDir(t), testenv.TempDir(t)}
	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		state := Tensors{counter(0)}
		require.NoError(t, j.Resume(ctx, dirs[j.Rank()], state))
		require.NoError(t, j.Next(ctx, state))
		if j.IsLeader() {
			putCheckpoint(t, dirs[0], checkpointID{fence: math.MaxUint64}, counter(1))
		}

		err := j.Checkpoint(ctx, state)
		assert.ErrorIs(t, err, ErrSuperseded)
		assert.ErrorIs(t, err, allreduce.ErrEvicted)
		assert.ErrorContains(t, err, "give each job its own directory")
		assert.ErrorIs(t, j.Next(ctx, state), ErrSuperseded)
	})
	assert.Len(t, readDir(t, dirs[0]), 1)
}

// The job has found checkpoint 20 at its first start. If that one is removed, a restart may use an earlier one.
func TestClaimAfterRestart(t *testing.T) {
	t.Setenv("RINGO_RANK", "0")
	t.Setenv("RINGO_WORLD_SIZE", "1")
	t.Setenv("RINGO_JOB", "restarted")
	j, err := Join(t.Context(), Config{})
	require.NoError(t, err)
	defer j.Close()

	dir := testenv.TempDir(t)
	require.NoError(t, j.claim(dir, 20))
	assert.ErrorIs(t, j.claim(dir, 30), ErrSuperseded)
	assert.NoError(t, j.claim(dir, 10))
}

func TestResumeWithAnotherSampler(t *testing.T) {
	dir := testenv.TempDir(t)
	launch := func(samples, batchSize int, seed uint64) (err error) {
		newCluster(t, Config{}).run(1, func(ctx context.Context, j *Job) {
			sampler, samplerErr := NewSampler(samples, batchSize, seed)
			require.NoError(t, samplerErr)

			state := Tensors{counter(0), sampler.Tensor()}
			if err = j.Resume(ctx, dir, state); err == nil {
				err = j.Checkpoint(ctx, state)
			}
		})
		return err
	}

	const saved = "sampler of 100 samples in batches of 8 with seed 1.*"
	require.NoError(t, launch(100, 8, 1))
	assert.Regexp(t, saved+"101 samples", launch(101, 8, 1))
	assert.Regexp(t, saved+"batches of 16", launch(100, 16, 1))
	assert.Regexp(t, saved+"seed 2", launch(100, 8, 2))
	assert.NoError(t, launch(100, 8, 1))
}

func TestLatestCheckpointHasHighestFence(t *testing.T) {
	dir := testenv.TempDir(t)
	for _, id := range []checkpointID{{9, 500}, {10, 9}, {10, 10}} {
		putCheckpoint(t, dir, id)
	}
	latest, _, err := checkpointDir(dir).latest()
	require.NoError(t, err)
	assert.Equal(t, checkpointID{10, 10}, latest.checkpointID)
}

func TestFailedWriteKeepsCheckpoint(t *testing.T) {
	dir := testenv.TempDir(t)
	id := checkpointID{fence: 1, step: 1}
	putCheckpoint(t, dir, id, counter(1))
	before := readDir(t, dir)

	err := checkpointDir(dir).create(id, func(w io.Writer) error {
		_, err := io.WriteString(w, "half")
		assert.Equal(t, before[id.name(completeName)], readDir(t, dir)[id.name(completeName)], "during the write")
		return errors.Join(err, errCrashed)
	})
	assert.ErrorIs(t, err, errCrashed)
	assert.Equal(t, before, readDir(t, dir))
}

// The program counts its second step only after the checkpoint. A restart must not get past that mistake.
func TestChangeAfterCheckpoint(t *testing.T) {
	for name, test := range map[string]struct {
		changes     func(rank int) bool
		local       bool
		writerFails bool
		savesAgain  bool
		want        error
		resumed     int64
	}{
		"unchanged":       {changes: func(int) bool { return false }, resumed: 1},
		"saved again":     {savesAgain: true, resumed: 2},
		"changed":         {want: allreduce.ErrInvalid},
		"writer fails":    {writerFails: true, want: allreduce.ErrInvalid},
		"on one rank":     {changes: func(rank int) bool { return rank == 1 }, want: ErrDiverged},
		"in local tensor": {changes: func(rank int) bool { return rank == 1 }, local: true, want: allreduce.ErrInvalid},
	} {
		t.Run(name, func(t *testing.T) {
			dir := testenv.TempDir(t)
			stateOf := func(count []int64) Tensors {
				state := Tensors{NewTensor("counter", count)}
				state[0].Local = test.local
				return state
			}

			newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
				count := []int64{0}
				state := stateOf(count)
				require.NoError(t, j.Resume(ctx, dir, state))
				require.NoError(t, j.Checkpoint(ctx, state))
				require.NoError(t, j.Next(ctx, state))
				j.EndStep()
				count[0]++
				require.NoError(t, j.Checkpoint(ctx, state))

				// The other rank must have committed, or else it would write the changed state.
				_, err := j.Mean(ctx, 0, 1)
				require.NoError(t, err)
				if test.changes == nil || test.changes(j.Rank()) {
					count[0]++
				}
				if test.savesAgain {
					require.NoError(t, j.Checkpoint(ctx, state))
				}
				if test.writerFails && j.IsLeader() {
					_ = crash(j)
					return
				}

				err = j.Next(ctx, state)
				assert.Equal(t, err, j.Err())
				if assert.ErrorIs(t, err, test.want) && err != nil {
					assert.ErrorContains(t, err, `tensor "counter"`)
				}
			})

			rejected, err := filepath.Glob(filepath.Join(dir, "checkpoint-*-1.zip.rejected"))
			require.NoError(t, err)
			assert.Equal(t, test.want != nil, len(rejected) > 0)

			newCluster(t, Config{}).run(1, func(ctx context.Context, j *Job) {
				count := []int64{-1}
				require.NoError(t, j.Resume(ctx, dir, stateOf(count)))
				assert.Equal(t, test.resumed, count[0])
			})
		})
	}
}

// The checkpoint of a later job is not this job's to reject.
func TestRejectKeepsOneFile(t *testing.T) {
	dir := testenv.TempDir(t)
	putCheckpoint(t, dir, checkpointID{1, 5})
	putCheckpoint(t, dir, checkpointID{9, 10})
	for _, id := range []checkpointID{{2, 10}, {3, 10}} {
		putCheckpoint(t, dir, id)
		require.NoError(t, checkpointDir(dir).reject(id, id))
	}
	assert.ElementsMatch(t, []string{"checkpoint-1-5.zip", "checkpoint-3-10.zip.rejected", "checkpoint-9-10.zip"},
		slices.Collect(maps.Keys(readDir(t, dir))))
}

// A job that resumes from a checkpoint after Next takes that step again, so its changes are not lost.
func TestStepAfterCheckpoint(t *testing.T) {
	dir := testenv.TempDir(t)
	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		count := []int64{0}
		state := Tensors{NewTensor("counter", count)}
		require.NoError(t, j.Resume(ctx, dir, state))
		for range 3 {
			require.NoError(t, j.Next(ctx, state))
			require.NoError(t, j.Checkpoint(ctx, state))
			count[0]++
			j.EndStep()
		}
	})
}

// Rank 1 has no checkpoint, and must end with a matching state and step whenever rank 0 fails.
func TestResumeSurvivesEveryCrash(t *testing.T) {
	dir := testenv.TempDir(t)
	putCheckpoint(t, dir, checkpointID{fence: 1, step: 7}, counter(7))

	// Join has 1 operation, Resume 9 with the tensor, and Close 1.
	for operation := 2; operation <= 11; operation++ {
		cluster := allreducetest.NewCluster(t, allreducetest.InProcess(), allreducetest.FailRank(0, operation))
		cluster.Run(3, func(ctx context.Context, group allreduce.Config) error {
			j, err := Join(ctx, Config{Group: group, NoSignals: true})
			if err != nil {
				return err
			}
			defer j.Close()

			state := Tensors{counter(0)}
			dirs := []string{dir, testenv.TempDir(t), dir}
			if err := j.Resume(ctx, dirs[group.Rank], state); err != nil {
				return err
			}
			assert.Equal(t, Tensors{counter(7)}, state)
			assert.Equal(t, 7, j.Step())
			return nil
		})
	}
}
