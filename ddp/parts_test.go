package ddp

import (
	"bytes"
	"context"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// partsOf returns copies of this rank's parts of the given tensors of bytes.
func partsOf(j *Job, seed uint64, wholes Tensors) (parts Tensors) {
	for i, whole := range wholes {
		first, end := randomPart(seed+uint64(i), j.Rank(), j.Size(), len(whole.Data))
		parts = append(parts, NewTensor(whole.Name, slices.Clone(whole.Data[first:end])).Part(first, len(whole.Data)))
	}
	return parts
}

func randomBytes(random *rand.Rand, n int) []byte {
	data := make([]byte, n)
	for i := range data {
		data[i] = byte(random.Uint32())
	}
	return data
}

func clearAll(tensors Tensors) Tensors {
	for _, t := range tensors {
		clear(t.Data)
	}
	return tensors
}

// latestCheckpoint returns the path of the latest checkpoint in dir.
func latestCheckpoint(t *testing.T, dir string) string {
	latest, found, err := checkpointDir(dir).latest()
	require.NoError(t, err)
	require.True(t, found)
	return checkpointDir(dir).path(latest)
}

// The file is the one that a single process writes. Only one rank can see it.
func TestPartsResumeOnAnyRanks(t *testing.T) {
	random := testenv.Rand(t)
	var wholes Tensors
	for i, size := range []int{1, 1000, 2*pieceBytes + 5} {
		wholes = append(wholes, NewTensor(strings.Repeat("t", i+1), randomBytes(random, size)))
	}

	dir := testenv.TempDir(t)
	putCheckpoint(t, dir, checkpointID{fence: 1, step: 9}, wholes...)
	for range 4 {
		ranks, seed := 1+random.IntN(5), random.Uint64()
		reader := random.IntN(ranks)
		dirs := make([]string, ranks)
		for rank := range dirs {
			dirs[rank] = testenv.TempDir(t)
		}
		dirs[reader] = dir

		newCluster(t, Config{}).run(ranks, func(ctx context.Context, j *Job) {
			state := clearAll(partsOf(j, seed, wholes))
			require.NoError(t, j.Resume(ctx, dirs[j.Rank()], state))
			require.NoError(t, j.Next(ctx, state))
			require.NoError(t, j.Sync(ctx, state))
			for i, want := range partsOf(j, seed, wholes) {
				assert.True(t, bytes.Equal(want.Data, state[i].Data), "tensor %d", i)
			}
			require.NoError(t, j.Checkpoint(ctx, state))
		})

		dir = dirs[0]
		written, err := os.ReadFile(latestCheckpoint(t, dir))
		require.NoError(t, err)
		assert.True(t, bytes.Equal(archiveOf(t, 9, wholes), written))
	}
}

func TestPartsNeedNoMemoryForWholeTensor(t *testing.T) {
	const ranks, partBytes = 3, 8 * pieceBytes
	dir := testenv.TempDir(t)
	parts := [ranks][]byte{make([]byte, partBytes), make([]byte, partBytes), make([]byte, partBytes)}

	for range 2 { // the second launch reads what the first has written
		newCluster(t, Config{}).run(ranks, func(ctx context.Context, j *Job) {
			state := Tensors{NewTensor("large", parts[j.Rank()]).Part(j.Rank()*partBytes, ranks*partBytes)}

			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			require.NoError(t, j.Resume(ctx, dir, state))
			require.NoError(t, j.Checkpoint(ctx, state))
			runtime.ReadMemStats(&after)
			assert.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(partBytes))
		})
	}
}

func TestInvalidParts(t *testing.T) {
	part := func(n, offset, total int, shape ...int) Tensor {
		return NewTensor("m", make([]int32, n), shape...).Part(offset, total)
	}
	tests := []struct {
		parts [2]Tensor
		want  string
	}{
		{[2]Tensor{part(2, 0, 6), part(2, 4, 6)}, "no rank has the elements 2 to 3"},
		{[2]Tensor{part(2, 0, 6), part(2, 2, 6)}, "no rank has the elements 4 to 5"},
		{[2]Tensor{part(0, 0, 6), part(0, 6, 6)}, "no rank has the elements 0 to 5"},
		{[2]Tensor{part(3, 0, 6), part(3, 0, 6)}, "ranks 0 and 1 both have element 0"},
		{[2]Tensor{part(3, 0, 6), part(4, 3, 6)}, "rank 1 has 4 elements from offset 3"},
		{[2]Tensor{part(3, -1, 6), part(3, 3, 6)}, "rank 0 has 3 elements from offset -1"},
		{[2]Tensor{part(3, 0, 6), part(3, 3, 6, 2)}, "rank 1 has 12 bytes, but a Shape with 2 elements"},
		{[2]Tensor{part(3, 0, 6, 0), part(3, 3, 6)}, "rank 0 has 12 bytes, but a Shape with 0 elements"},
		{[2]Tensor{part(6, 0, 12, 2, 3), part(6, 6, 12, 3, 2)}, "rows of the shape [2] on rank 1, but [3] on rank 0"},
		{[2]Tensor{part(1, 0, 7), part(6, 1, 7, 3, 2)}, "rows of the shape [2], but the part of rank 0 has 1 elements"},
		{[2]Tensor{part(3, 0, -6), part(3, 3, -6)}, "Total is not positive"},
		{[2]Tensor{part(3, 0, 0), part(3, 3, 0)}, "rank 1 is resuming a state with parts"},
		{[2]Tensor{part(3, 0, 6), part(3, 3, 7)}, "7 elements in total"},
		{[2]Tensor{part(3, 0, 6), NewTensor("m", make([]int32, 6))}, "rank 0 is resuming a state with parts"},
	}
	for _, test := range tests {
		dir := testenv.TempDir(t)
		newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
			assert.ErrorContains(t, j.Resume(ctx, dir, Tensors{test.parts[j.Rank()]}), test.want)
		})
	}
}

// The job would not notice the loss of such parts.
func TestLatePartsAreRejected(t *testing.T) {
	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		require.NoError(t, j.Next(ctx, Tensors{}))
		assert.ErrorContains(t, j.Check(ctx, ownElement(j)), "declare all parts before Resume")
	})
}

func TestDivergenceNamesPart(t *testing.T) {
	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		require.NoError(t, j.Next(ctx, Tensors{counter(0)}))
		err := j.Check(ctx, Tensors{counter(int64(j.Rank()))})
		assert.ErrorIs(t, err, ErrDiverged)
		assert.ErrorContains(t, err, "Tensor.Part")
	})
}

// The ranks must finish the transfer although the file lets the root down, or they would hang.
func TestPartsWithBadFile(t *testing.T) {
	wholes := Tensors{NewTensor("a", make([]byte, 3*pieceBytes)), NewTensor("b", make([]byte, pieceBytes))}
	resume := func(dir, want string) {
		newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
			assert.ErrorContains(t, j.Resume(ctx, dir, partsOf(j, 1, wholes)), want)
		})
	}

	dir := testenv.TempDir(t)
	path := putCheckpoint(t, dir, checkpointID{fence: 1}, wholes...)
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	data[pieceBytes]++
	require.NoError(t, os.WriteFile(path, data, 0o600))
	resume(dir, `damaged: tensor "a" has the checksum`)

	putCheckpoint(t, dir, checkpointID{fence: 2}, wholes[0], NewTensor("b", make([]byte, 7)))
	resume(dir, "does not fit the program")

	blocked := filepath.Join(testenv.TempDir(t), "blocked")
	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		state := partsOf(j, 1, wholes)
		require.NoError(t, j.Resume(ctx, blocked, state))
		require.NoError(t, j.Do(ctx, func(*allreduce.Group) error { return os.WriteFile(blocked, nil, 0o600) }))

		assert.ErrorContains(t, j.Checkpoint(ctx, state), "save on rank 0")
		assert.NoError(t, j.Next(ctx, state))
	})
}

// Only the part of rank 1 changes, but all ranks fail.
func TestChangeOfPartAfterCheckpoint(t *testing.T) {
	dir := testenv.TempDir(t)
	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		own := []int64{1}
		state := Tensors{NewTensor("own", own).Part(j.Rank(), 2)}
		require.NoError(t, j.Resume(ctx, dir, state))
		require.NoError(t, j.Checkpoint(ctx, state))
		require.NoError(t, j.Next(ctx, state))
		j.EndStep()

		require.NoError(t, j.Checkpoint(ctx, state))
		own[0] += int64(j.Rank())
		err := j.Next(ctx, state)
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		assert.ErrorContains(t, err, `tensor "own" has changed on rank 1`)
	})
	assert.Regexp(t, `-0\.sharded$`, latestCheckpoint(t, dir))
}

// table returns this rank's rows of a table whose elements are their own indices. Rank 0 of several has no rows.
func table(j *Job, rows int, row ...int) Tensor {
	first, end := 0, 0
	if j.Size() == 1 {
		end = rows
	} else if j.Rank() > 0 {
		first, end = partition(rows, j.Rank()-1, j.Size()-1)
	}

	n := countElements(row)
	var data []int32
	for i := first * n; i < end*n; i++ {
		data = append(data, int32(i))
	}
	if first == end {
		return NewTensor("table", data).Part(0, rows*n)
	}
	return NewTensor("table", data, append([]int{end - first}, row...)...).Part(first*n, rows*n)
}

func TestPartsKeepTheirShape(t *testing.T) {
	save := func(rows int, row ...int) string {
		dir := testenv.TempDir(t)
		newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
			state := Tensors{table(j, rows, row...)}
			require.NoError(t, j.Resume(ctx, dir, state))
			require.NoError(t, j.Checkpoint(ctx, state))
		})
		return dir
	}
	withAxes, flat := save(12, 2, 2), save(48)

	for _, test := range []struct {
		dir   string
		shape []int
		whole bool
		want  string
	}{
		{dir: withAxes, shape: []int{12, 2, 2}},
		{dir: withAxes, shape: []int{12, 2, 2}, whole: true},
		{dir: withAxes, shape: []int{48}},
		{dir: withAxes, shape: []int{48}, whole: true},
		{dir: flat, shape: []int{4, 12}},
		{dir: withAxes, shape: []int{4, 12}, want: `"table" int32\[12 2 2\] .* the shape \[4 12\]`},
		{dir: withAxes, shape: []int{12, 4, 1}, want: `"table" int32\[12 2 2\] .* the shape \[12 4 1\]`},
		{dir: withAxes, shape: []int{4, 12}, whole: true, want: `"table" int32\[12 2 2\] .*"table" int32\[4 12\]`},
	} {
		ranks := 4
		if test.whole {
			ranks = 1
		}
		newCluster(t, Config{}).run(ranks, func(ctx context.Context, j *Job) {
			want := table(j, test.shape[0], test.shape[1:]...)
			if test.whole {
				want = want.Part(0, 0)
			}
			got := want
			got.Data = make([]byte, len(want.Data))

			if err := j.Resume(ctx, test.dir, Tensors{got}); test.want != "" {
				assert.Regexp(t, test.want, err)
			} else if assert.NoError(t, err, test.shape) {
				assert.True(t, bytes.Equal(want.Data, got.Data), test.shape)
			}
		})
	}
}

// Each rank has declared its own value as a part, and one of them is gone.
func TestTotalThatDependsOnTheRanks(t *testing.T) {
	dir := testenv.TempDir(t)
	putCheckpoint(t, dir, checkpointID{fence: 1}, NewTensor("own", []int64{0, 1, 2}))
	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		assert.Regexp(t, `"own" .* must not depend on the number of ranks`, j.Resume(ctx, dir, ownElement(j)))
	})
}
