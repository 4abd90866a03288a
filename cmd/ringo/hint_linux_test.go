package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/placement"
)

func TestHintMeasuresJob(t *testing.T) {
	testenv.Long(t)
	traces := t.TempDir()
	cmd := execute(t, "steps", "-np", "2")
	cmd.Env = append(cmd.Env, "RINGO_TRACE_DIR="+traces)
	job := awaitReady(t, cmd)

	pid := strconv.Itoa(job.Ranks[0])
	dump := filepath.Join(t.TempDir(), "dump")
	require.Zero(t, ringo(t, "status", "--timeout=1m", "--pid", pid, "--dump", dump).Status)
	var outputs []string
	if testenv.Timed() { // the ranks must answer within defaultQueryTimeout
		outputs = append(outputs, ringo(t, "hint", "--pid", pid).Stdout)
	}

	require.NoError(t, job.Cmd.Process.Signal(syscall.SIGTERM))
	require.Zero(t, job.Wait(t, time.Minute))

	outputs = append(outputs, ringo(t, "hint", "--from", dump).Stdout, ringo(t, "hint", "--from", traces).Stdout)
	for _, text := range outputs {
		measured, err := placement.ParseJob([]byte(text))
		require.NoError(t, err)
		assert.Equal(t, 2, measured.Ranks)
		assert.EqualValues(t, stepBytes, measured.BytesPerStep())
		assert.GreaterOrEqual(t, measured.StepS, 0.0005)
	}

	// A description adds what cannot be measured.
	description := filepath.Join(t.TempDir(), "job.json")
	require.NoError(t, os.WriteFile(description, []byte(`{"ranks": 8, "name": "larger"}`), 0o600))
	_, topology := hintFiles(t)
	r := ringo(t, "hint", "--from", traces, "--job", description, "--topology", topology, "--slots", "4")
	require.Zero(t, r.Status, r.Stderr)

	var hint placement.Hint
	require.NoError(t, json.Unmarshal([]byte(r.Stdout), &hint))
	assert.Len(t, hint.Nodes, 8)
	assert.EqualValues(t, stepBytes, hint.Bytes)

	assert.Contains(t, ringo(t, "hint", "--from", traces, "--gbit", "25").Stderr, "ignoring --gbit")

	r = ringo(t, "hint", "--from", traces, "--pid", pid)
	assert.Equal(t, cli.Usage, r.Status)
	assert.Contains(t, r.Stderr, "--from cannot be combined")
}
