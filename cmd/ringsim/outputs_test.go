package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/storedtest"
)

func TestOutputsKeepInputs(t *testing.T) {
	inputs := storedInputs(t, "", "")
	cluster, trace := inputs[1], inputs[3]

	binary.CheckKeepsInput(t, trace,
		"run --trace IN --jobs OUT",
		"run --trace IN --summary OUT",
		"run --trace IN --plot OUT",
		"run --trace IN --events OUT",
		"run --throughputs IN --jobs OUT",
		"run --cluster topology.conf,IN --jobs OUT",
		"compare --trace IN --summary OUT",
		"compare --trace IN --plot OUT",
		"view --trace IN --export OUT",
		"deploy --cluster 1x4 --trace IN --jobs OUT")

	// No flag names the following inputs.
	traffic := filepath.Join(filepath.Dir(trace), "measured-job-1.json")
	binary.CheckKeepsInput(t, traffic, "run --cluster "+cluster+" --trace "+trace+" --events OUT")

	tables := t.TempDir()
	steps := filepath.Join(tables, "model", "placements.csv")
	require.NoError(t, os.Mkdir(filepath.Dir(steps), 0o700))
	require.NoError(t, os.WriteFile(steps, nil, 0o600))
	binary.CheckKeepsInput(t, steps, "run --cost table="+tables+" --jobs OUT")
}

func TestNamesStayText(t *testing.T) {
	trace := storedtest.TempFile(t, "trace.csv", []byte("job_id,user,submit_s,duration_s,gpus\n=baseline,@lab,0,60,1\n"))
	got := mustRun(t, "run", "--trace", trace, "--jobs", "out.csv")
	assert.Contains(t, got.readFile(t, "out.csv"), "\n'=baseline,'@lab,1,0,")
}

func TestWaitAndTotalWait(t *testing.T) {
	// Job 1 starts at once, and job 2 preempts it for 600 s.
	trace := storedtest.TempFile(t, "trace.csv", []byte("job_id,submit_s,duration_s,gpus\n1,0,7200,4\n2,60,600,4\n"))
	got := mustRun(t, "run", "--cluster", "1x4", "--policy", "srtf", "--trace", trace, "--jobs", "out.csv", "--summary", "out.json")

	assert.Regexp(t, `\nwait +mean 0s .*\ntotal wait +mean 5m0s `, got.stdout)
	assert.Regexp(t, `,wait_s,total_wait_s\n1,.*,0,600\n2,.*,0,0\n`, got.readFile(t, "out.csv"))

	var summary map[string]any
	got.readJSON(t, "out.json", &summary)
	assert.EqualValues(t, 0, summary["avg_wait_s"])
	assert.EqualValues(t, 300, summary["avg_total_wait_s"])
}
