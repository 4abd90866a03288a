package ddp_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// storedTensors returns the state in testdata/checkpoint-v1.zip.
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

// Job.Checkpoint of commit 8920e7ff has written the file. Never write it again: add a file for each new version.
func TestStoredCheckpointVersion1(t *testing.T) {
	data, err := os.ReadFile("testdata/checkpoint-v1.zip")
	require.NoError(t, err)
	dir := testenv.TempDir(t)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "checkpoint-1-42.zip"), data, 0o600))

	cleared := storedTensors()
	for _, tensor := range cleared {
		clear(tensor.Data)
	}

	for _, state := range []ddp.State{cleared, &receiver{}} {
		job, err := ddp.Join(t.Context(), ddp.Config{NoSignals: true})
		require.NoError(t, err)
		require.NoError(t, job.Resume(t.Context(), dir, state))
		assert.Equal(t, 42, job.Step())
		require.NoError(t, job.Close())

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
}

// A program can shard a tensor that it has replicated until now.
func TestStoredCheckpointOpensAsParts(t *testing.T) {
	data, err := os.ReadFile("testdata/checkpoint-v1.zip")
	require.NoError(t, err)
	dir := testenv.TempDir(t)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "checkpoint-1-42.zip"), data, 0o600))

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
