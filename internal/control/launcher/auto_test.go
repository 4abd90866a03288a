package launcher

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const worker = "RINGO_RANK=auto RINGO_WORLD_SIZE=8 RINGO_STORE=ringo://store:1 RINGO_JOB=job "

func TestAutoRankOverridesLaunchers(t *testing.T) {
	want := Launch{Launcher: "ringo", Rank: AutoRank, WorldSize: 8, Job: "job", Store: "ringo://store:1"}
	for _, outer := range []string{"", torchrun, "JOB_COMPLETION_INDEX=3 "} {
		got, _, err := fromEnv(environ(outer + worker))
		require.NoError(t, err)
		assert.Equal(t, want, got, outer)
	}
}

func TestAutoRankErrors(t *testing.T) {
	for variables, want := range map[string]string{
		"RINGO_RANK=auto":             "RINGO_RANK=auto is set but RINGO_WORLD_SIZE is not",
		torchrun + "RINGO_RANK=auto":  "RINGO_RANK=auto and RANK=5 (torchrun) disagree",
		worker + "RINGO_RANK=Auto":    "want a number from 0 to 1048576, or auto",
		worker + "RINGO_RANK=-2":      "want a number from 0 to 1048576, or auto",
		worker + "RINGO_WORLD_SIZE=0": "want a world size of at least 1",
		"RANK=auto WORLD_SIZE=2":      `RANK="auto": want a number`,

		// These lack a rank.
		"RINGO_WORLD_SIZE=8":          "RINGO_RANK=auto",
		"RINGO_STORE=ringo://store:1": "RINGO_RANK=auto",
	} {
		_, err := Group{}.Launch(environ(variables).get)
		assert.ErrorContains(t, err, want, variables)
	}
}

func TestLocalRankOfWorker(t *testing.T) {
	for variables, want := range map[string]int{
		"RINGO_LOCAL_RANK=1 RINGO_LOCAL_WORLD_SIZE=2":       1,
		"NVIDIA_VISIBLE_DEVICES=nvidia.com/gpu=1":           0,
		"NVIDIA_VISIBLE_DEVICES=nvidia.com/gpu=GPU-5ebe":    0,
		"CUDA_VISIBLE_DEVICES=MIG-GPU-5ebe/1/0":             0,
		"NVIDIA_VISIBLE_DEVICES=GPU-5ebe":                   0,
		"NVIDIA_VISIBLE_DEVICES=all CUDA_VISIBLE_DEVICES=3": 0,
	} {
		got, err := LocalRank(environ(worker + variables).get)
		require.NoError(t, err, variables)
		assert.Equal(t, want, got, variables)
	}

	for _, variables := range []string{
		"", "NVIDIA_VISIBLE_DEVICES=all", "CUDA_VISIBLE_DEVICES=0,1", "NVIDIA_VISIBLE_DEVICES=nvidia.com/gpu=all",
		"NVIDIA_VISIBLE_DEVICES=none", "NVIDIA_VISIBLE_DEVICES=/var/run/nvidia-container-devices",
	} {
		_, err := LocalRank(environ(worker + variables).get)
		assert.ErrorContains(t, err, "Group.LocalRank", variables)
	}
}

func FuzzRankVariable(f *testing.F) {
	for _, text := range []string{"auto", "0", "7", "8", "-2", " auto"} {
		f.Add(text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		rank, err := parseIntVar(rankVariable, text)
		if err == nil {
			require.Equal(t, text == auto, rank.value < 0)
		}
	})
}
