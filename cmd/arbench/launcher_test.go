package main

import (
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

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
		return []string{fmt.Sprint("RANK=", rank), "WORLD_SIZE=2", fmt.Sprint("LOCAL_RANK=", rank),
			"MASTER_ADDR=127.0.0.1", fmt.Sprint("MASTER_PORT=", port)}
	}
	r := underLauncher(t, torchrun, "-np", "7", "-e", "1K", "-n", "2")
	if r[0].Status != 0 || len(rows(r[0].Stdout)) != 1 || !strings.Contains(r[0].Stdout, "# ranks: 2 ") {
		t.Errorf("rank 0: status %d\n%s%s", r[0].Status, r[0].Stdout, r[0].Stderr)
	}
	if r[1].Status != 0 || r[1].Stdout != "" {
		t.Errorf("rank 1: status %d\n%s%s", r[1].Status, r[1].Stdout, r[1].Stderr)
	}
	if !strings.Contains(r[0].Stderr, "-np 7 has no effect under a launcher") || strings.Contains(r[1].Stderr, "-np") {
		t.Errorf("standard error of rank 0: %s rank 1: %s", r[0].Stderr, r[1].Stderr)
	}
}

func TestLaunchersDisagree(t *testing.T) {
	cmd := binary.Command(t)
	cmd.Env = append(cmd.Env, "RANK=0", "WORLD_SIZE=2", "MASTER_ADDR=127.0.0.1", "MASTER_PORT=1",
		"OMPI_COMM_WORLD_RANK=1", "OMPI_COMM_WORLD_SIZE=3")
	r := cmdtest.Run(t, cmd)
	if r.Status != cli.Usage || !strings.Contains(r.Stderr, "WORLD_SIZE=2") ||
		!strings.Contains(r.Stderr, "OMPI_COMM_WORLD_SIZE=3") {
		t.Errorf("status %d, %s", r.Status, r.Stderr)
	}
}

func TestInprocUnderLauncher(t *testing.T) {
	cmd := binary.Command(t, "-t", "inproc")
	cmd.Env = append(cmd.Env, "RINGO_RANK=0", "RINGO_WORLD_SIZE=1")
	if r := cmdtest.Run(t, cmd); r.Status != cli.Usage || !strings.Contains(r.Stderr, "use -t tcp") {
		t.Errorf("status %d, %s", r.Status, r.Stderr)
	}
}
