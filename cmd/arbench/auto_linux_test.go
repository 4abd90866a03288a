package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/rendezvous"
)

func TestWorkersWithoutRanks(t *testing.T) {
	const token = "secret-token-for-tests"
	server, err := rendezvous.Serve(t.Context(), "127.0.0.1:0", rendezvous.ServerConfig{Token: []byte(token), AnyJob: true})
	require.NoError(t, err)
	defer server.Close()

	var workers []*cmdtest.Process
	for range 2 {
		cmd := binary.Command(t, "-b", "4", "-e", "4")
		cmd.Env = append(cmd.Env, "RINGO_RANK=auto", "RINGO_WORLD_SIZE=2", "RINGO_STORE=ringo://"+server.Addr(),
			"RINGO_JOB=job", "RINGO_TOKEN="+token)
		workers = append(workers, cmdtest.Start(t, cmd))
	}

	output := ""
	for _, p := range workers {
		output += p.ReadRest()
		assert.Zero(t, p.Wait(t, time.Minute), "%s", p.Stderr)
	}
	assert.Contains(t, output, "2 ranks")
}
