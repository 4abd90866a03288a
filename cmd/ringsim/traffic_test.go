package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTrafficColumn(t *testing.T) {
	const pipeline = `{"version": 1, "ranks": 2, "step_s": 1, "groups": [
		{"operations": [{"name": "send", "messages": [{"from": 0, "to": 1, "bytes": 1e9}]}]}]}`

	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "job.json"), []byte(pipeline), 0o600))
	simulate := func(row string) outcome {
		trace := filepath.Join(dir, "jobs.csv")
		require.NoError(t, os.WriteFile(trace, []byte("submit_s,duration_s,gpus,step_s,traffic\n0,100,"+row+"\n"), 0o600))
		return ringsim(t, "run", "--cluster", "4x1", "--trace", trace)
	}

	got := simulate("2,,job.json")
	assert.Zero(t, got.status, got.stderr)
	assert.NotContains(t, got.stderr, "communication is free")

	assert.Contains(t, simulate("4,,job.json").stderr, "line 2: the job has 4 GPUs, but")
	assert.Contains(t, simulate("2,,missing").stderr, "line 2: traffic: ")
	assert.Contains(t, simulate("2,0.5,job.json").stderr, "since bytes, step_s or overlap is set")
}
