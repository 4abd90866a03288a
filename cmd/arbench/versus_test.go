package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestVersus runs against a fake MPI, which is Ringo itself, and a peer that is not installed.
func TestVersus(t *testing.T) {
	dir := t.TempDir()
	name := func(n string) string { return filepath.Join(dir, n) }
	for file, script := range map[string]string{
		"mpi.fake": "echo MPICH Version: 9",
		"mpiexec.fake": `LD_PRELOAD= ARBENCH_VS_RANK='{"LocalRanks": '$2', "Transport": "tcp", ` +
			`"Options": {"Type": "float32", "Iterations": 3}}' exec ` + string(binary) + " vs",
	} {
		require.NoError(t, os.WriteFile(name(file), []byte("#!/bin/sh\n"+script+"\n"), 0o755))
	}
	r := arbench(t, "vs", "gloo,mpich", "--peers", dir, "-np", "2,3", "-t", "tcp", "-C", "allgather,allgather:1K",
		"--sizes", "8", "--quick", "--rounds", "2", "-n", "3", "-w", "1",
		"-J", name("r.json"), "--csv", name("r.csv"), "--plot", name("r.svg"))
	require.Zero(t, r.Status, "%s%s", r.Stdout, r.Stderr)
	for _, want := range []string{"- mpich/fake: Ringo ", "README.md): gloo", "| allgather | 8 / 1K |",
		"| tcp, 2 ranks, unregistered | 2 of 2 |", "| tcp, 3 ranks, unregistered | 1 of 1 |"} {
		assert.Contains(t, r.Stdout, want)
	}
	for file, want := range map[string]string{"r.json": `"peer": "mpich/fake ucx128k+huge"`,
		"r.csv": "2,tcp,3,ringo,unregistered,allgather,1024,3,", "r.svg": "2 ranks"} {
		text, err := os.ReadFile(name(file))
		require.NoError(t, err)
		assert.Contains(t, string(text), want, file)
	}
}

func TestVersusRefusesUnfairComparisons(t *testing.T) {
	for args, want := range map[string]string{
		"nccl -np 999":                   "Ringo needs one GPU per rank",
		"nccl --device cpu":              "not comparable with --device cpu",
		"nccl -t tcp":                    "omit -t",
		"nccl --mode throughput":         "not available on GPUs",
		"cuda-openmpi -C scan":           "only allreduce",
		"--preset reference --hosts a,b": "needs 8 hosts, but --hosts lists 2",
		"--hosts a,b -np 3":              "not a multiple",
		"gloo --hosts 127.0.0.1,b":       "gloo has no benchmark",
	} {
		r := arbench(t, strings.Fields("vs "+args)...)
		assert.Equal(t, 2, r.Status, args)
		assert.Contains(t, r.Stderr, want)
	}
}
