package ddp_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// storedTensors returns the state in the fixtures.
func storedTensors() ddp.Tensors {
	local := ddp.NewTensor("seen \"by\" rank\xff", []uint8{7, 0, 255})
	local.Local = true
	return ddp.Tensors{
		ddp.NewTensor("weights", []float32{1, -2, 0.5, 4, 5, 6e-7}, 2, 3),
		ddp.NewTensor("moments", []float64{0.1, -1e300}),
		ddp.NewTensor("count", []int64{1 << 40}),
		ddp.NewTensor("empty", []int32{}),
		local,
	}
}

// A receiver takes whatever tensors a checkpoint has.
type receiver struct{ tensors ddp.Tensors }

func (r *receiver) Tensors() ([]ddp.Tensor, error)                  { return r.tensors, nil }
func (r *receiver) Allocate(_ ddp.Tensor, size int) ([]byte, error) { return make([]byte, size), nil }

func (r *receiver) Restore(tensors []ddp.Tensor) error {
	r.tensors = tensors
	return nil
}

// fixtures has a checkpoint of each version. Job.Checkpoint has written version 1 in commit 8920e7ff, and version 2 in
// commit c13edd61, on three ranks that shared the first two tensors. Never write them again: add one for each new version.
var fixtures = []string{"testdata/checkpoint-v1.zip", "testdata/checkpoint-v2"}

// directoryWith returns the directory of a job whose only checkpoint is a copy of the fixture.
func directoryWith(t *testing.T, fixture string) string {
	dir := testenv.TempDir(t)
	if filepath.Ext(fixture) != ".zip" {
		require.NoError(t, os.CopyFS(filepath.Join(dir, "checkpoint-1-42.sharded"), os.DirFS(fixture)))
		return dir
	}

	data, err := os.ReadFile(fixture)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "checkpoint-1-42.zip"), data, 0o600))
	return dir
}

func clearedTensors() ddp.Tensors {
	cleared := storedTensors()
	for _, tensor := range cleared {
		clear(tensor.Data)
	}
	return cleared
}

func checkStoredTensors(t *testing.T, state ddp.State) {
	got, err := state.Tensors()
	require.NoError(t, err)
	want := storedTensors()
	require.Len(t, got, len(want))
	for i := range want {
		assert.Equal(t, want[i].String(), got[i].String())
		assert.Equal(t, want[i].Local, got[i].Local, want[i].Name)
		assert.True(t, slices.Equal(want[i].Data, got[i].Data), want[i].Name)
	}
}

func TestStoredCheckpointResumes(t *testing.T) {
	for _, fixture := range fixtures {
		dir := directoryWith(t, fixture)
		for _, state := range []ddp.State{clearedTensors(), &receiver{}} {
			job, err := ddp.Join(t.Context(), ddp.Config{NoSignals: true})
			require.NoError(t, err)
			require.NoError(t, job.Resume(t.Context(), dir, state))
			assert.Equal(t, 42, job.Step())
			require.NoError(t, job.Close())
			checkStoredTensors(t, state)
		}
	}
}

func TestStoredCheckpointOpensWithoutJob(t *testing.T) {
	for _, fixture := range fixtures {
		checkpoint, err := ddp.OpenCheckpoint(fixture)
		require.NoError(t, err)

		state := clearedTensors()
		require.NoError(t, checkpoint.Read(state...))
		require.NoError(t, checkpoint.Close())
		checkStoredTensors(t, state)
	}
}

// A program can shard a tensor that it has replicated until now, or has divided in another way.
func TestStoredCheckpointOpensAsParts(t *testing.T) {
	for _, fixture := range fixtures {
		dir := directoryWith(t, fixture)
		allreducetest.NewCluster(t).Run(2, func(ctx context.Context, group allreduce.Config) error {
			job, err := ddp.Join(ctx, ddp.Config{Group: group, NoSignals: true})
			require.NoError(t, err)

			row := make([]float32, 3)
			state := storedTensors()
			state[0] = ddp.NewTensor("weights", row).Part(3*job.Rank(), 6)
			require.NoError(t, job.Resume(ctx, dir, state))
			assert.Equal(t, [][]float32{{1, -2, 0.5}, {4, 5, 6e-7}}[job.Rank()], row)
			return job.Close()
		})
	}
}

func TestPythonOfReferenceReadsStoredCheckpoints(t *testing.T) {
	testenv.Need(t, "python", func() error {
		_, err := exec.LookPath("python3")
		return err
	})
	page, err := os.ReadFile("../docs/reference/checkpoints.md")
	require.NoError(t, err)
	block := regexp.MustCompile("(?s)```python\n(.*?)```").FindSubmatch(page)
	require.NotNil(t, block)
	program := string(block[1]) + "import sys\nsys.stdout.buffer.write(read_tensor(sys.argv[1], sys.argv[2])[0])"

	for _, fixture := range fixtures {
		for _, want := range storedTensors()[:4] { // the last name is no text
			got, err := exec.CommandContext(t.Context(), "python3", "-c", program, fixture, want.Name).Output()
			require.NoError(t, err)
			assert.True(t, slices.Equal(want.Data, got), "%s of %s", want.Name, fixture)
		}
	}
}
