package main

import (
	"fmt"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
)

// underLauncher runs arbench as both ranks of a job that env describes.
func underLauncher(t *testing.T, env func(rank int) []string, args ...string) [2]cmdtest.Result {
	var results [2]cmdtest.Result
	var all sync.WaitGroup
	for rank := range results {
		cmd := binary.Command(t, args...)
		cmd.Env = append(cmd.Env, env(rank)...)
		all.Go(func() { results[rank] = cmdtest.Run(t, cmd) })
	}
	all.Wait()
	return results
}

func freePort(t *testing.T) int {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	return l.Addr().(*net.TCPAddr).Port
}

func TestUnderLauncher(t *testing.T) {
	port := freePort(t)
	torchrun := func(rank int) []string {
		return []string{
			fmt.Sprint("RANK=", rank),
			"WORLD_SIZE=2",
			fmt.Sprint("LOCAL_RANK=", rank),
			"MASTER_ADDR=127.0.0.1",
			fmt.Sprint("MASTER_PORT=", port),
		}
	}
	results := underLauncher(t, torchrun, "-np", "7", "-e", "1K", "-n", "2")

	// Only rank 0 prints the table and the warning.
	rank0 := results[0]
	assert.Zero(t, rank0.Status, rank0.Stderr)
	assert.Len(t, rows(rank0.Stdout), 1)
	assert.Contains(t, rank0.Stdout, "# ranks: 2 ")
	assert.Contains(t, rank0.Stderr, "-np 7 has no effect under a launcher")

	rank1 := results[1]
	assert.Zero(t, rank1.Status, rank1.Stderr)
	assert.Empty(t, rank1.Stdout)
	assert.NotContains(t, rank1.Stderr, "-np")
}

func TestRanksWithDifferentFlags(t *testing.T) {
	store := fmt.Sprint("RINGO_STORE=tcp://127.0.0.1:", freePort(t))

	var all sync.WaitGroup
	for rank, size := range []string{"1K", "2K"} {
		cmd := binary.Command(t, "--sizes", size, "-n", "2")
		cmd.Env = append(cmd.Env, fmt.Sprint("RINGO_RANK=", rank), "RINGO_WORLD_SIZE=2", store)
		all.Go(func() { assert.Contains(t, cmdtest.Run(t, cmd).Stderr, "pass the same flags") })
	}
	all.Wait()
}

func TestLaunchersDisagree(t *testing.T) {
	cmd := binary.Command(t)
	cmd.Env = append(cmd.Env, "RANK=0", "WORLD_SIZE=2", "MASTER_ADDR=127.0.0.1", "MASTER_PORT=1",
		"OMPI_COMM_WORLD_RANK=1", "OMPI_COMM_WORLD_SIZE=3")

	r := cmdtest.Run(t, cmd)
	assert.Equal(t, cli.Usage, r.Status, r.Stderr)
	assert.Contains(t, r.Stderr, "WORLD_SIZE=2")
	assert.Contains(t, r.Stderr, "OMPI_COMM_WORLD_SIZE=3")
}

func TestInprocUnderLauncher(t *testing.T) {
	cmd := binary.Command(t, "-t", "inproc")
	cmd.Env = append(cmd.Env, "RINGO_RANK=0", "RINGO_WORLD_SIZE=1")

	r := cmdtest.Run(t, cmd)
	assert.Equal(t, cli.Usage, r.Status, r.Stderr)
	assert.Contains(t, r.Stderr, "use -t tcp")
}
