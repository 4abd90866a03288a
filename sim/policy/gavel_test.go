package policy_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
)

// endTimes runs a simulation and returns the time at which each job ended, by job ID.
func endTimes(t *testing.T, spec string, nodes []sim.Node, jobs ...*sim.Job) map[int]time.Duration {
	t.Helper()
	c, err := sim.New(sim.FlatNetwork(10), nodes)
	require.NoError(t, err)
	scheduler, err := policy.New(spec, &policy.Setup{Cluster: c, Costs: &sim.Constant{Cluster: c}})
	require.NoError(t, err)
	result, err := sim.Run(t.Context(), sim.Config{Cluster: c, Scheduler: scheduler, Submitters: []sim.Submitter{submit(jobs...)}})
	require.NoError(t, err)
	ends, last := map[int]time.Duration{}, time.Duration(0)
	for _, jr := range result.Jobs {
		ends[jr.ID] = jr.End.Round(time.Second)
		last = max(last, jr.End)
	}
	assert.Equal(t, last, result.End, "the simulation should end with its last job")
	return ends
}

// singleGPUJob returns a job that runs for work hours.
func singleGPUJob(id int, work float64) *sim.Job {
	return &sim.Job{ID: id, GPUs: 1, Duration: time.Duration(work * float64(time.Hour))}
}

// TestGavelShares checks that jobs time-share a GPU in proportion to their weights.
func TestGavelShares(t *testing.T) {
	one := []sim.Node{{Name: "n", GPUs: 1}}
	even := endTimes(t, "gavel", one, singleGPUJob(0, 2), singleGPUJob(1, 2))
	assert.InDelta(t, 4, even[0].Hours(), 0.11)
	assert.InDelta(t, 4, even[1].Hours(), 0.11)
	heavy := singleGPUJob(0, 2)
	heavy.Priority = 2
	uneven := endTimes(t, "gavel", one, heavy, singleGPUJob(1, 2))
	assert.InDelta(t, 3, uneven[0].Hours(), 0.11, "the heavier job should get two of every three rounds")
	assert.InDelta(t, 4, uneven[1].Hours(), 0.11)
}

// twoTypes returns nodes with a slow and a fast GPU, and the path of a throughput table for them.
func twoTypes(t *testing.T) (nodes []sim.Node, table string) {
	t.Helper()
	table = filepath.Join(t.TempDir(), "speeds.json")
	text := `{"new": {"('sensitive', 1)": {"null": 8}, "('tolerant', 1)": {"null": 3}},
		"old": {"('sensitive', 1)": {"null": 1}, "('tolerant', 1)": {"null": 2.4}}}`
	require.NoError(t, os.WriteFile(table, []byte(text), 0o600))
	return []sim.Node{{Name: "a", GPUs: 1, Type: "old"}, {Name: "b", GPUs: 1, Type: "new"}}, table
}

// TestGavelTypes checks that the job that is more sensitive to GPU type gets the fast GPU. With the
// makespan objective, the jobs swap GPUs for the fraction x of the time that makes them finish
// together: 0.8 + 0.2x = 1 - 0.875x.
func TestGavelTypes(t *testing.T) {
	nodes, table := twoTypes(t)
	tolerant, sensitive := singleGPUJob(0, 2), singleGPUJob(1, 2)
	tolerant.Model, sensitive.Model = "tolerant", "sensitive"
	at := endTimes(t, "gavel,objective=throughput,throughputs="+table, nodes, tolerant, sensitive)
	assert.Equal(t, map[int]time.Duration{0: 144 * time.Minute, 1: 2 * time.Hour}, at,
		"job 0 should move to the fast GPU after two hours")
	at = endTimes(t, "gavel,objective=makespan,throughputs="+table, nodes, tolerant, sensitive)
	assert.InDelta(t, 2/0.8372, at[0].Hours(), 0.06)
	assert.InDelta(t, 2/0.8372, at[1].Hours(), 0.06)
	homogeneous := endTimes(t, "gavel", nodes, tolerant, sensitive)
	assert.Equal(t, map[int]time.Duration{0: 2 * time.Hour, 1: 2 * time.Hour}, homogeneous,
		"GPU types should be equally fast without a table")
}

func TestGavelErrors(t *testing.T) {
	nodes, table := twoTypes(t)
	nodes[0].Type = "ancient"
	c, err := sim.New(sim.FlatNetwork(10), nodes)
	require.NoError(t, err)
	specs := map[string]string{
		"gavel,objective=joy":        "makespan",
		"gavel,throughputs=" + table: "ancient",
		"gavel,throughputs=nowhere":  "nowhere",
	}
	for spec, want := range specs {
		_, err := policy.New(spec, &policy.Setup{Cluster: c})
		assert.ErrorContains(t, err, want)
	}
}
