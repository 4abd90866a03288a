package main

import (
	"encoding/csv"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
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

// Two descriptions may have the same bytes and step time, and still suffer differently from a spread.
func TestReplayDiscountsEachTraffic(t *testing.T) {
	const job = `{"version": 1, "ranks": 8, "step_s": 1, "groups": [{"ranks": %s, "operations": [{"name": "allreduce", "bytes": 1e10}]}]}`
	dir := t.TempDir()
	for name, text := range map[string]string{
		"pair.json": fmt.Sprintf(job, "[0, 1]"), // within a node even if the job is spread
		"all.json":  fmt.Sprintf(job, "[0, 1, 2, 3, 4, 5, 6, 7]"),
		"history.csv": "job_id,gpu_num,node_num,submit_time,start_time,end_time,traffic\n" +
			"1,8,4,0,0,3600,pair.json\n2,8,4,5000,5000,8600,all.json\n",
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}

	got := mustRun(t, "run", "--cluster", "large.conf", "--policy", "slurm", "--jobs", "out", "--trace", filepath.Join(dir, "history.csv"))
	rows, err := csv.NewReader(strings.NewReader(got.readFile(t, "out"))).ReadAll()
	require.NoError(t, err)
	require.Len(t, rows, 3)

	const endColumn = 5
	for i, recorded := range []float64{3600, 8600} {
		end, err := strconv.ParseFloat(rows[i+1][endColumn], 64)
		require.NoError(t, err)
		assert.InDelta(t, recorded, end, 1, "job %d", i+1)
	}
}
