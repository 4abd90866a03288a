package main

import (
	"bytes"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/placement"
)

// hintFiles writes a job of 8 ranks and a topology, and returns their paths. Nodes n1 and n3 share
// one leaf switch, and n2 and n4 another.
func hintFiles(t *testing.T) (job, topology string) {
	const (
		jobText      = `{"version": 1, "name": "train", "ranks": 8, "bytes": 1e8}`
		topologyText = "SwitchName=a Nodes=n[1,3]\nSwitchName=b Nodes=n[2,4]\nSwitchName=s Switches=a,b\n"
	)
	job = filepath.Join(t.TempDir(), "job.json")
	require.NoError(t, os.WriteFile(job, []byte(jobText), 0o600))
	topology = filepath.Join(t.TempDir(), "topology.conf")
	require.NoError(t, os.WriteFile(topology, []byte(topologyText), 0o600))
	return job, topology
}

// hintOutput runs ringo hint in this process.
func hintOutput(args ...string) (string, error) {
	var out strings.Builder
	root := newRoot(args)
	root.SetArgs(append([]string{"hint"}, args...))
	root.SetOut(&out)
	root.SetErr(io.Discard)
	err := root.Execute()
	return out.String(), err
}

func TestHint(t *testing.T) {
	job, topology := hintFiles(t)
	files := []string{"--job", job, "--topology", topology, "--slots", "4"}

	text, err := hintOutput(files...)
	require.NoError(t, err)
	h, err := placement.ParseHint([]byte(text))
	require.NoError(t, err)
	assert.Equal(t, strings.Fields("n1 n1 n1 n1 n3 n3 n3 n3"), h.Nodes)

	text, err = hintOutput(append(files, "--for", "openmpi", "--nodes", "n1:2,n2:4,n4:4")...)
	require.NoError(t, err)
	assert.Contains(t, text, "\nn2\nn2\nn2\nn2\nn4\nn4\nn4\nn4\n", "only nodes listed in --nodes may be used")

	text, err = hintOutput(append(files, "--score", "n1:4,n2:4")...)
	require.NoError(t, err)
	var pred placement.Prediction
	require.NoError(t, json.Unmarshal([]byte(text), &pred))
	assert.Equal(t, "cluster", pred.Level)
	assert.Zero(t, pred.AllReduceS+pred.StepS+pred.Slowdown, "the link costs are assumed")

	network := "--gbit 10 --node-gbit 80 --oversubscription 4:1 --score n1:4,n2:4"
	text, err = hintOutput(append(files, strings.Fields(network)...)...)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal([]byte(text), &pred))
	assert.Greater(t, pred.Slowdown, 1.5, "a rack of two nodes has an uplink of half a NIC")
}

func TestHintKeysInAnyCase(t *testing.T) {
	job, topology := hintFiles(t)
	script := filepath.Join(t.TempDir(), "train.sh")
	require.NoError(t, os.WriteFile(script, []byte("#!/bin/sh\n#SBATCH --ntasks=4\nsrun train\n"), 0o600))
	hint := func(description string) (string, error) {
		require.NoError(t, os.WriteFile(job, []byte(description), 0o600))
		return hintOutput("--job", job, "--topology", topology, "--slots", "4", "--script", script, "--score", "n1:4,n3:4")
	}

	want, err := hint(`{"ranks": 8}`)
	require.NoError(t, err)
	got, err := hint(`{"Ranks": 8}`)
	require.NoError(t, err)
	assert.Equal(t, want, got)

	_, err = hint(`{"Ranks": 8, "ranks": 4}`)
	assert.ErrorContains(t, err, `"Ranks" and "ranks"`)
}

func TestHintLimitsNodeLists(t *testing.T) {
	_, err := parseNodeSlots(strings.Repeat(strings.Repeat("n", 250)+"[1-100000],", 60))
	assert.ErrorContains(t, err, "the host lists have more than")
}

// writeDump writes the record of one of four ranks, whose steps take 1 s on average, and returns its path.
func writeDump(t *testing.T) string {
	steady := observe.Interval{End: observe.Time(8 * time.Second), Calls: 8, Bytes: 8e6, AllBytes: 8e6}
	traffic := []observe.Traffic{
		{Group: "world", Size: 4},
		{Group: "pair", Size: 2, Tallies: []observe.Tally{{Name: "allreduce", Calls: 10, Bytes: 1e7, Steady: steady}}},
	}
	record := &observe.Record{Group: observe.Group{ID: "id", Name: "world", Size: 4}, Account: &observe.Account{Traffic: traffic}}

	var dump bytes.Buffer
	require.NoError(t, observe.Write(&dump, record))
	path := filepath.Join(t.TempDir(), "rank0.ringo.json")
	require.NoError(t, os.WriteFile(path, dump.Bytes(), 0o600))
	return path
}

func TestHintPrintsMergedJob(t *testing.T) {
	job := filepath.Join(t.TempDir(), "job.json")
	require.NoError(t, os.WriteFile(job, []byte(`{"remaining_s": 60}`), 0o600))

	text, err := hintOutput("--from", writeDump(t), "--job", job)
	require.NoError(t, err)
	merged, err := placement.ParseJob([]byte(text))
	require.NoError(t, err)
	assert.Equal(t, 4, merged.Ranks)
	assert.InDelta(t, 60, merged.RemainingS, 0)
}

// A task may start any number of ranks, so a measurement is worth more than a count of the tasks.
func TestHintKeepsMeasuredSize(t *testing.T) {
	_, topology := hintFiles(t)
	script := filepath.Join(t.TempDir(), "job.sh")
	require.NoError(t, os.WriteFile(script, []byte("#!/bin/sh\n#SBATCH -N2\nsrun ./launch\n"), 0o600))

	text, err := hintOutput("--from", writeDump(t), "--script", script, "--topology", topology)
	require.NoError(t, err)
	assert.Contains(t, text, `"ranks":4,`)
}

func TestHintWarnsOfMissingRecords(t *testing.T) {
	path := writeDump(t)

	var stderr strings.Builder
	root := newRoot(nil)
	root.SetArgs([]string{"hint", "--from", path})
	root.SetOut(io.Discard)
	root.SetErr(&stderr)
	require.NoError(t, root.Execute())
	assert.Contains(t, stderr.String(), "only 1 of 4 ranks have a record")
}

// TestHintUsageErrors checks the message and exit status for invalid arguments.
func TestHintUsageErrors(t *testing.T) {
	job, topology := hintFiles(t)
	placeholders := strings.NewReplacer(
		"FILES", "--job "+job+" --topology "+topology+" --slots 4",
		"JOB", job,
		"TOPOLOGY", topology,
	)

	messages := map[string]string{
		"":                                 "--job is required",
		"--job none --topology none":       "--job: open none: no such file",
		"--job JOB --topology none":        "--topology: open none",
		"--job JOB --topology JOB":         `parse topology: json: unknown field "name"`,
		"--job TOPOLOGY --topology JOB":    "parse job",
		"FILES --for nomad":                "unknown target",
		"FILES --for kubernets":            "did you mean kubernetes?",
		"FILES --for kueue":                "name it with --manifest",
		"FILES --for slurm":                "name it with --script",
		"FILES --nodes n9":                 "the topology has no node n9",
		"FILES --nodes n1:x":               "want a list such as node1:8,node2:4",
		"FILES --score n1:1,x":             "--score: the topology has no node x",
		"FILES --score n1:99":              "99 ranks on node n1, which has 4 slots",
		"FILES --score n1:4,n1:4":          "8 ranks on node n1",
		"FILES --score n[1-3]:4":           "the placement has 12 ranks, but the job has 8",
		"FILES --nodes n1:5":               "node n1 has 4 slots, not 5",
		"FILES --script JOB":               "must start with #!",
		"FILES --manifest JOB":             "has no workload; want one of these kinds: Job, JobSet",
		"FILES --slots x":                  "want an integer",
		"FILES --submit":                   "add --for kubernetes",
		"FILES --verify --for slurm":       "add --for kubernetes",
		"FILES --labels rack":              "want LEVEL=LABEL, as in rack=example.com/rack",
		"FILES --for openmpi --nodes n1:1": "cannot assign hosts",
	}
	for args, message := range messages {
		args = placeholders.Replace(args)
		_, err := hintOutput(strings.Fields(args)...)
		require.Error(t, err, args)
		assert.ErrorContains(t, err, message, args)
		assert.Equal(t, cli.Usage, cli.StatusOf(err), args)
	}
}

func TestHintStaysInOneFabric(t *testing.T) {
	job, topology := hintFiles(t)
	// No switch connects the two racks.
	require.NoError(t, os.WriteFile(topology, []byte("SwitchName=a Nodes=n[1-2]\nSwitchName=b Nodes=n[3-4]\n"), 0o600))

	_, err := hintOutput("--job", job, "--topology", topology, "--slots", "2")
	assert.ErrorContains(t, err, "needs 8 slots in one rack, but at most 4")

	_, err = hintOutput("--job", job, "--topology", topology, "--slots", "4", "--score", "n[2-3]:4")
	assert.ErrorContains(t, err, "no switch connects")
}

// The number of ranks is never guessed in silence.
func TestHintReportsRanks(t *testing.T) {
	write := func(text string) string {
		file := filepath.Join(t.TempDir(), "file")
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
		return file
	}
	run := func(job, nodes string) (string, error) {
		var log strings.Builder
		args := []string{"hint", "--job", write(job), "--topology", write(nodes), "--script", write("#!/bin/sh\n#SBATCH -N2 --exclusive\n")}
		root := newRoot(args)
		root.SetArgs(args)
		root.SetOut(io.Discard)
		root.SetErr(&log)
		err := root.Execute()
		return log.String(), err
	}

	log, err := run(`{"version": 1}`, "NodeName=n[1-2] Gres=gpu:8")
	require.NoError(t, err)
	assert.Contains(t, log, `counted 16 ranks in the script (one per GPU); set "ranks"`)

	_, err = run(`{"version": 1}`, "NodeName=n[1-2] CPUs=8")
	assert.ErrorContains(t, err, `set "ranks" in the job description`)

	log, err = run(`{"version": 1, "ranks": 16}`, "NodeName=n[1-2] CPUs=8")
	require.NoError(t, err)
	assert.NotContains(t, log, "counted")

	// Without a manifest or script, there is nothing to count.
	args := []string{"hint", "--job", write(`{"version": 1}`), "--topology", write("NodeName=n[1-2] Gres=gpu:8")}
	root := newRoot(args)
	root.SetArgs(args)
	assert.ErrorContains(t, root.Execute(), `the number of ranks is unknown; set "ranks"`)
}
