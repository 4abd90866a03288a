package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim/report"
)

// summaryOf returns the summary and the standard error of one simulation.
func summaryOf(t *testing.T, args ...string) (report.Run, string) {
	t.Helper()
	got := mustRun(t, append(args, "--summary", "s.json")...)

	var summary report.Run
	got.readJSON(t, "s.json", &summary)
	return summary, got.stderr
}

func TestModelOfGeneratedJobs(t *testing.T) {
	lostToNetwork := func(model string) float64 {
		r, _ := summaryOf(t, "run", "--generate", "modern,jobs=30", "--placement", "spread", "--model", model)
		return r.LostToNetwork
	}
	assert.Zero(t, lostToNetwork("none"))
	assert.Positive(t, lostToNetwork("llama-7b"))
}

func TestSummaryHasBandwidthOfFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "cluster.yaml")
	require.NoError(t, os.WriteFile(file, []byte("gbit_per_s: 200\nnodes: [{name: a, gpus: 4}]"), 0o644))

	r, _ := summaryOf(t, "run", "--generate", "philly,jobs=3", "--cluster", file)
	assert.Equal(t, 200.0, r.Gbits)
}

func TestCompareMeasuresSteadyState(t *testing.T) {
	args := []string{"compare", "--policy", "fifo", "--hints", "none", "--seeds", "1", "--generate"}

	r, stderr := summaryOf(t, append(args, "uniform,mix=multi,jobs=500,load=0.5")...)
	assert.Equal(t, "consolidate-racks", r.Placement)
	assert.InDelta(t, 350, r.Jobs, 1) // those from 20% to 90% of the arrival period
	assert.InDelta(t, 0.5, r.Utilization, 0.1)
	assert.NotContains(t, stderr, "unstable")

	_, stderr = summaryOf(t, append(args, "uniform,mix=multi,jobs=500,load=1.2")...)
	assert.Contains(t, stderr, "the queue looks unstable in 1 of 1 runs")
}

// TestCompareShowsReferences offers a job of two nodes one node in each rack, a minute before a whole rack.
func TestCompareShowsReferences(t *testing.T) {
	trace := filepath.Join(t.TempDir(), "jobs.csv")
	require.NoError(t, os.WriteFile(trace, []byte("submit_s,duration_s,gpus,bytes,step_s\n"+
		"0,60,56,0,1\n0,60,56,0,1\n0,60,64,0,1\n0,60,64,0,1\n1,3600,16,13.5e9,0.1\n"), 0o644))
	cluster := filepath.Join(t.TempDir(), "cluster.yaml")
	require.NoError(t, os.WriteFile(cluster, []byte(
		"levels: [{name: node, gb_per_s: 300}, {name: rack, gb_per_s: 25}, {name: cluster, gb_per_s: 5}]\n"+
			"nodes: [{name: a, count: 8, gpus: 8, location: a}, {name: b, count: 8, gpus: 8, location: b},\n"+
			"  {name: c, count: 8, gpus: 8, location: c}, {name: d, count: 8, gpus: 8, location: d}]"), 0o644))

	got := mustRun(t, "compare", "--policy", "fifo", "--cluster", cluster, "--trace", trace, "--summary", "s.json")
	var runs []report.Run
	got.readJSON(t, "s.json", &runs)
	require.Len(t, runs, 4)

	baseline, hinted, rule, free := runs[0], runs[1], runs[2], runs[3]
	assert.Equal(t, "consolidate-racks", baseline.Placement)
	assert.Equal(t, "fewest-racks", rule.Placement)
	assert.Less(t, rule.AvgJCT, baseline.AvgJCT)
	assert.Equal(t, rule.AvgJCT, hinted.AvgJCT)
	assert.Less(t, free.AvgJCT, rule.AvgJCT)
	assert.Regexp(t, `best rule\nfifo\n  wait +0.0 %\n  free network +1.\d %`, got.stdout)
}

func TestKubeOptions(t *testing.T) {
	options := map[string]string{"pack": "yes", "pods": "node"}
	level, err := hintLevels.Find("require")
	require.NoError(t, err)

	_, err = kubeOptions(options, level)
	assert.NoError(t, err)

	options["pods"] = "rack"
	_, err = kubeOptions(options, level)
	assert.ErrorContains(t, err, "want gpu or node")
}
