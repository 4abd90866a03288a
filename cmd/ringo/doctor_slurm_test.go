package main

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/cmd/internal/remote"
)

// Slurm gives the last task to the first node, whose name is the loopback address. That task serves the
// store, so it must stay until the others have the verdict of rank 0.
func TestDoctorInTopologyOrder(t *testing.T) {
	port, err := remote.FreePort()
	require.NoError(t, err)
	step := "SLURM_JOB_ID=7 SLURM_STEP_ID=0 SLURM_STEP_NUM_TASKS=3 SLURM_STEP_TASKS_PER_NODE=1(x3) SLURM_LOCALID=0 " +
		"SLURM_STEP_NODELIST=127.0.0.1,n2,n3 RINGO_TOKEN=secret-token-for-tests RINGO_STORE=tcp://127.0.0.1:" + port

	var tasks sync.WaitGroup
	results := make([]cmdtest.Result, 3)
	for rank, node := range []int{1, 2, 0} {
		cmd := binary.Command(t, "doctor", "--device", "cpu", "-e", "4K")
		cmd.Env = append(cmd.Env, strings.Fields(step)...)
		cmd.Env = append(cmd.Env, fmt.Sprint("SLURM_PROCID=", rank), fmt.Sprint("SLURM_NODEID=", node))
		tasks.Go(func() { results[rank] = cmdtest.Run(t, cmd) })
	}
	tasks.Wait()

	for rank, r := range results {
		assert.Zero(t, r.Status, "rank %d: %s%s", rank, r.Stdout, r.Stderr)
	}
	assert.Regexp(t, `(?s)^0 problems.*3 of 3 ranks`, results[0].Stdout)
}
