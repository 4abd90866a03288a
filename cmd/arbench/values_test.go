package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

func TestNamesOfOtherLibraries(t *testing.T) {
	for theirs, ours := range map[string]string{
		"-C all_reduce -d bf16 -o SUM":                               "-C allreduce -d bfloat16 -o sum",
		"-C all_gather_perf,sendrecv_perf -d half":                   "-C allgather,sendrecv -d float16",
		"-C ncclReduceScatter -d ncclFloat -o ncclAvg -a Ring":       "-C reducescatter -d float32 -o avg -a ring",
		"-C MPI_Reduce_scatter,MPI_Bcast -d MPI_INT32_T -o MPI_BXOR": "-C reducescatterv,broadcast -d int32 -o xor",
		"-C dist.all_to_all_single -d torch.long":                    "-C alltoall -d int64",
		"-C reduce_scatter -d fp32 -o dist.ReduceOp.PRODUCT":         "-C reducescatter -d float32 -o prod",
		"-C ALL -d MPI_UNSIGNED_SHORT --device CPU":                  "-C all -d uint16 --device cpu",
	} {
		got, err := parsed(theirs)
		require.NoError(t, err, theirs)
		want, err := parsed(ours)
		require.NoError(t, err, ours)
		assert.Equal(t, want, got, theirs)
	}

	_, err := parsed("-o mulsum")
	assert.ErrorContains(t, err, "use -C prescaled")
	_, err = parsed("-d torch.float8_e4m3fn")
	assert.ErrorContains(t, err, noFP8)
}

func TestAliasesLeadToNames(t *testing.T) {
	for _, choice := range []cli.Choice{collectives, versusOperations, types, operators} {
		for alias, want := range choice.Aliases {
			got, err := choice.Find(alias)
			assert.NoError(t, err)
			assert.Equal(t, want, got, alias)
		}
	}
}

func TestPlanAcceptsNamesOfOtherLibraries(t *testing.T) {
	for theirs, ours := range map[string]string{
		"plan -C all_gather -a Ring":          "plan -C allgather -a ring",
		"plan --explain -C MPI_Bcast -a Flat": "plan --explain -C broadcast -a flat",
	} {
		r := arbench(t, strings.Fields(theirs)...)
		require.Zero(t, r.Status, r.Stderr)
		assert.Equal(t, arbench(t, strings.Fields(ours)...).Stdout, r.Stdout)
	}
}
