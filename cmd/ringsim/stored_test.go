package main

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/storedtest"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/describe"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// In testdata/stored, cluster-1.yaml, trace-1.csv and measured-job-1.json are the inputs of one run of ringsim,
// and the other files are its outputs. Only the job states a version.

func TestStoredCluster(t *testing.T) {
	d, err := describe.Decode(storedtest.Read(t, "cluster-1.yaml"))
	require.NoError(t, err)

	assert.Equal(t, &describe.Description{
		Levels: []placement.Level{
			{Name: "node", LatencyUS: 5, GBPerS: 50},
			{Name: "rack", LatencyUS: 30, GBPerS: 3.125},
			{Name: "cluster", LatencyUS: 40, GBPerS: 5},
		},
		Nodes: []sim.Node{
			{Name: "a0", Location: "rack0", GPUs: 2, CPUs: 32, MemoryGB: 256, NICs: 2},
			{Name: "a1", Location: "rack0", GPUs: 2, CPUs: 32, MemoryGB: 256, NICs: 2},
			{Name: "b", Location: "rack1", GPUs: 2, Type: "v100", Speed: 0.5, Links: [][]float64{{0, 25}, {25, 0}}},
		},
		Changes: []sim.Change{
			{At: 30 * time.Second, Node: "a1", GPU: 1},
			{At: 70 * time.Second, Node: "a1", GPU: 1, Up: true},
			{At: 90 * time.Second, Job: "9", GPU: -1, Cancel: true},
		},
	}, d)
}

func TestStoredTrace(t *testing.T) {
	trace, err := workload.ReadFile(storedtest.Path("trace-1.csv"), "")
	require.NoError(t, err)

	const s = time.Second
	first := &sim.Job{
		ID: 7, User: "vision", Model: "resnet50", Priority: 2, Duration: 100 * s, Command: "./train",
		GPUs: 4, Min: 2, Max: 6, Nodes: 2, Switches: 1, SwitchWait: 60 * s,
		Bytes: 1e8, Step: s / 4, Overlap: 0.5, CPUs: 4, CPUUsage: 3, MemoryGB: 16,
		Limit: 900 * s, Cancel: 800 * s, Checkpoint: 20 * s, Loss: 5,
	}
	second := &sim.Job{ID: 8, User: "speech", Submit: 10 * s, Duration: 50 * s, GPUs: 2, Loss: sim.EarlyConvergence}
	third := &sim.Job{ID: 9, User: "speech", Submit: 20 * s, Duration: 500 * s, GPUs: 2}
	assert.Equal(t, &workload.Trace{Format: "ringo", Jobs: []workload.Arrival{
		{Job: first, Line: 2, Wait: new(12 * s)},
		{Job: second, Line: 3, At: 15 * s, Wait: new(3 * s)},
		{Job: third, Line: 4, At: 20 * s, Wait: new(0 * s), TrafficPath: "measured-job-1.json"},
	}}, trace)
}

// storedInputs copies the stored input files to a new directory, and returns the flags that select them. If
// clusterVersion or traceVersion is not empty, that file states the version.
func storedInputs(t *testing.T, clusterVersion, traceVersion string) []string {
	cluster := storedtest.Read(t, "cluster-1.yaml")
	if clusterVersion != "" {
		cluster = append([]byte("version: "+clusterVersion+"\n"), cluster...)
	}
	trace := storedtest.Read(t, "trace-1.csv")
	if traceVersion != "" {
		trace = []byte(addVersionColumn(trace, traceVersion))
	}

	tracePath := storedtest.TempFile(t, "trace.csv", trace)
	jobPath := filepath.Join(filepath.Dir(tracePath), "measured-job-1.json")
	require.NoError(t, os.WriteFile(jobPath, storedtest.Read(t, "measured-job-1.json"), 0o600))
	return []string{"--cluster", storedtest.TempFile(t, "cluster.yaml", cluster), "--trace", tracePath}
}

func addVersionColumn(table []byte, version string) string {
	header, rows, _ := strings.Cut(string(table), "\n")
	return header + ",version\n" + strings.ReplaceAll(rows, "\n", ","+version+"\n")
}

// Only other programs read the output files. For them, every stored key and column must keep its value.
func TestStoredOutputs(t *testing.T) {
	for _, version := range []string{"", "1"} {
		inputs := storedInputs(t, version, version)
		outputs := strings.Fields("--cost none --jobs jobs --summary summary --events events")
		got := mustRun(t, slices.Concat([]string{"run"}, inputs, outputs)...)

		storedRows := strings.Fields(addVersionColumn(storedtest.Read(t, "jobs-1.csv"), "1"))
		rows := strings.Fields(got.readFile(t, "jobs"))
		require.Len(t, rows, len(storedRows))
		for i, row := range rows {
			assert.True(t, strings.HasPrefix(row, storedRows[i]+","), "the row is %s, want it to begin with %s", row, storedRows[i])
		}

		var summary map[string]any
		got.readJSON(t, "summary", &summary)
		assert.EqualValues(t, 1, summary["version"])
		assert.Equal(t, inputs[1], summary["cluster"])
		assert.Contains(t, summary["workload"], "trace.csv")
		summary["cluster"] = "cluster-1.yaml"
		summary["workload"] = "trace-1.csv"
		storedtest.AssertWhole(t, storedtest.Read(t, "summary-1.json"), summary)

		stored := slices.Collect(bytes.Lines(storedtest.Read(t, "events-1.jsonl")))
		events := slices.Collect(strings.Lines(got.readFile(t, "events")))
		require.Len(t, events, len(stored))
		for i, event := range events {
			assert.Contains(t, event, `"version":1`)
			storedtest.AssertWhole(t, stored[i], json.RawMessage(event))
		}
	}
}

func TestNewerInputs(t *testing.T) {
	file := func(text string) string { return storedtest.TempFile(t, "newer", []byte(text)) }
	for _, flags := range [][]string{
		storedInputs(t, "2", ""),
		storedInputs(t, "", "2"),
		{"--cluster", file("pools: []\nnodes: [{name: a, gpus: [0, 1]}]\nversion: 2\n")},
		{"--trace", file("submit_s,hours,gpus,version\n0,1,1,2\n")},
		{"--trace", file("submit_s,duration_s,gpus,version\n0,1,1,1\n0,1,1,2\n")},
	} {
		got := ringsim(t, append([]string{"run"}, flags...)...)
		assert.Equal(t, 2, got.status, flags)
		assert.Contains(t, got.stderr, storedtest.Newer(2), flags)
	}
}

// A topology has a version, levels and nodes too, and must not be taken for a description.
func TestTopologyAsCluster(t *testing.T) {
	const topology = `{"version": 1, "levels": [{"name": "node", "gb_per_s": 50}, {"name": "cluster", "gb_per_s": 1}],
		"nodes": [{"name": "n0", "slots": 4}]}`
	got := mustRun(t, "run", "--cluster", storedtest.TempFile(t, "topology.json", []byte(topology)), "--trace", "jobs.csv")
	assert.Contains(t, got.stdout, "3 jobs completed")
}
