package ddp

import (
	"bytes"
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
)

// saveTable returns a directory with the checkpoint of a sharded table of 12 × 4 elements, and two counters.
func saveTable(t *testing.T, ranks int) string {
	dir := testenv.TempDir(t)
	newCluster(t, Config{}).run(ranks, func(ctx context.Context, j *Job) {
		state := Tensors{counter(7), table(j, 12, 4), counter(8)}
		require.NoError(t, j.Resume(ctx, dir, state))
		require.NoError(t, j.Next(ctx, state))
		j.EndStep()
		require.NoError(t, j.Checkpoint(ctx, state))
	})
	return dir
}

func indexes(first, end int32) (all []int32) {
	for i := first; i < end; i++ {
		all = append(all, i)
	}
	return all
}

func TestReadChosenTensors(t *testing.T) {
	for _, ranks := range []int{1, 4} {
		dir := saveTable(t, ranks)
		for _, path := range []string{dir, latestCheckpoint(t, dir)} {
			r, err := OpenCheckpoint(path)
			require.NoError(t, err)
			assert.Equal(t, 1, r.Step())
			assert.Equal(t, latestCheckpoint(t, dir), r.Path())
			require.Len(t, r.List(), 3)
			assert.Equal(t, Tensor{Name: "table", Type: "int32", Shape: []int{12, 4}}, r.List()[1])

			counters := Tensors{counter(0), counter(0)}
			require.NoError(t, r.Read(counters...))
			assert.Equal(t, Tensors{counter(7), counter(8)}, counters)

			for _, shape := range [][]int{{12, 4}, {48}} {
				whole := make([]int32, 48)
				require.NoError(t, r.Read(NewTensor("table", whole, shape...)))
				assert.Equal(t, indexes(0, 48), whole)
			}

			rows := make([]int32, 20)
			require.NoError(t, r.Read(NewTensor("table", rows, 5, 4).Part(12, 48)))
			assert.Equal(t, indexes(12, 32), rows)

			data, err := r.Bytes("table")
			require.NoError(t, err)
			assert.Equal(t, mem.Of(indexes(0, 48)).Bytes(), data)

			require.NoError(t, r.Close())
			assert.NoError(t, r.Close())
			assert.ErrorIs(t, r.Read(counter(0)), fs.ErrClosed)
		}
	}
}

func TestReadRejectsOtherTensors(t *testing.T) {
	r, err := OpenCheckpoint(saveTable(t, 3))
	require.NoError(t, err)
	defer r.Close()

	int32s := func(n int, shape ...int) Tensor { return NewTensor("table", make([]int32, n), shape...) }
	for want, tensor := range map[string]Tensor{
		`no tensor "tabel"`:     NewTensor("tabel", make([]int32, 48)),
		"float32[48]":           NewTensor("table", make([]float32, 48)),
		"int32[4 12]":           int32s(48, 4, 12),
		"(4 bytes)":             int32s(1, 12, 4),
		"47 elements in total":  int32s(4).Part(0, 47),
		"from element 45":       int32s(4).Part(45, 48),
		"from element -1":       int32s(4).Part(-1, 48),
		"with the shape [2 2]":  int32s(4, 2, 2).Part(0, 48),
		"no part of 20 bytes":   int32s(5, 4).Part(0, 48),
		"with the shape [-1 4]": int32s(4, -1, 4).Part(0, 48),
	} {
		err := r.Read(tensor)
		assert.ErrorIs(t, err, allreduce.ErrInvalid, want)
		assert.ErrorContains(t, err, want)
	}

	_, err = r.Bytes("tabel")
	assert.ErrorIs(t, err, allreduce.ErrInvalid)
}

func TestOpenWithoutCheckpoint(t *testing.T) {
	dir := testenv.TempDir(t)
	require.NoError(t, checkpointDir(dir).createPartial(checkpointID{1, 1}))
	for _, path := range []string{dir, filepath.Join(dir, "missing")} {
		_, err := OpenCheckpoint(path)
		assert.ErrorIs(t, err, fs.ErrNotExist)
	}
}

// A reader and a job that resumes both name the cause, and neither takes the checkpoint for missing.
func TestDamagedParts(t *testing.T) {
	for want, damage := range map[string]func(path string) error{
		`it lacks "parts-2.bin"`:             os.Remove,
		`"parts-2.bin" has 7 bytes, want 96`: func(path string) error { return os.Truncate(path, 7) },
		`tensor "table" has the checksum`:    func(path string) error { return os.WriteFile(path, make([]byte, 96), 0o600) },
		`it lacks "main.zip"`:                func(path string) error { return os.Remove(filepath.Join(path, "..", archiveName)) },
	} {
		dir := saveTable(t, 3)
		require.NoError(t, damage(filepath.Join(latestCheckpoint(t, dir), partFileName(2))))

		r, err := OpenCheckpoint(dir)
		if err == nil {
			_, err = r.Bytes("table")
			require.NoError(t, r.Close())
		}
		assert.ErrorContains(t, err, "damaged: "+want)
		assert.NotErrorIs(t, err, fs.ErrNotExist)

		newCluster(t, Config{}).run(4, func(ctx context.Context, j *Job) {
			assert.ErrorContains(t, j.Resume(ctx, dir, Tensors{counter(0), table(j, 12, 4), counter(0)}), "damaged: "+want)
		})
	}
}

func TestArchiveWithoutItsDirectory(t *testing.T) {
	_, err := OpenCheckpoint(filepath.Join(latestCheckpoint(t, saveTable(t, 3)), archiveName))
	assert.ErrorContains(t, err, "open or copy that whole directory")
}

// OpenCheckpoint takes such a path, so a user may well pass it to Resume.
func TestResumeFromCopy(t *testing.T) {
	best := filepath.Join(testenv.TempDir(t), "best")
	require.NoError(t, os.CopyFS(best, os.DirFS(latestCheckpoint(t, saveTable(t, 3)))))
	resume := func(dir string, check func(*Job, error)) {
		newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
			check(j, j.Resume(ctx, dir, Tensors{counter(0), table(j, 12, 4), counter(0)}))
		})
	}
	resume(best, func(_ *Job, err error) { assert.ErrorContains(t, err, "under the name checkpoint-0-0.sharded") })

	dir := testenv.TempDir(t)
	require.NoError(t, os.Rename(best, filepath.Join(dir, "checkpoint-0-0.sharded")))
	resume(dir, func(j *Job, err error) {
		assert.NoError(t, err)
		assert.Equal(t, 1, j.Step())
	})
}

func TestIndexCannotNameOtherFiles(t *testing.T) {
	dir := testenv.TempDir(t)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "secret"), []byte("abc"), 0o600))

	var archive bytes.Buffer
	info := tensorInfo{Name: "a", Bytes: 3, Parts: []storedPart{{File: "../secret", Bytes: 3}}}
	require.NoError(t, writeArchive(&archive, 0, []tensorInfo{info}, nil))
	path := checkpointDir(dir).pathAs(shardedName, checkpointID{1, 0})
	require.NoError(t, os.Mkdir(path, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(path, archiveName), archive.Bytes(), 0o600))

	_, err := OpenCheckpoint(dir)
	assert.ErrorContains(t, err, "escapes")
}

// The job deletes each checkpoint two steps after it has written it.
func TestReadWhileJobRuns(t *testing.T) {
	dir := testenv.TempDir(t)
	var first *CheckpointReader
	var hasEnded atomic.Bool
	var seen []int
	var reader sync.WaitGroup
	reader.Go(func() {
		for !hasEnded.Load() {
			seen = append(seen, savedStep(t, dir))
		}
	})

	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		c := resumeCounting(ctx, t, j, dir, true)
		c.takeSteps(ctx, 1)
		require.NoError(t, j.Checkpoint(ctx, c.state))
		if j.IsLeader() {
			var err error
			first, err = OpenCheckpoint(dir)
			require.NoError(t, err)
		}

		for range 20 {
			require.NoError(t, j.StartCheckpoint(ctx, c.state))
			require.NoError(t, j.StartCheckpoint(ctx, c.state))
			c.takeSteps(ctx, 1)
		}
	})
	hasEnded.Store(true)
	reader.Wait()
	assert.True(t, slices.IsSorted(seen))

	defer first.Close()
	assert.NoDirExists(t, first.Path())
	part := make([]int64, countingElements)
	require.NoError(t, first.Read(NewTensor("part", part)))
	assert.Equal(t, slices.Repeat([]int64{1}, countingElements), part)
}
