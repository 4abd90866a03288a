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

// endTimes simulates jobs on nodes, and says when each of them ended, by number.
func endTimes(t *testing.T, spec string, nodes []sim.Node, jobs ...*sim.Job) map[int]time.Duration {
	t.Helper()
	c, err := sim.New(sim.FlatNetwork(10), nodes)
	require.NoError(t, err)
	p, err := policy.New(spec, &policy.Setup{Cluster: c, Costs: &sim.Constant{Cluster: c}})
	require.NoError(t, err)
	result, err := sim.Run(t.Context(), sim.Config{Cluster: c, Scheduler: p, Submitters: []sim.Submitter{submit(jobs...)}})
	require.NoError(t, err)
	ends, last := map[int]time.Duration{}, time.Duration(0)
	for _, o := range result.Jobs {
		ends[o.ID] = o.End.Round(time.Second)
		last = max(last, o.End)
	}
	assert.Equal(t, last, result.End, "the simulation ends with its last job")
	return ends
}

// singleGPUJob makes a job on one GPU.
func singleGPUJob(id int, work float64) *sim.Job {
	return &sim.Job{ID: id, GPUs: 1, Duration: time.Duration(work * float64(time.Hour))}
}

// TestGavelShares: on one GPU, jobs take turns; one of twice the weight gets twice as many rounds.
func TestGavelShares(t *testing.T) {
	one := []sim.Node{{Name: "n", GPUs: 1}}
	even := endTimes(t, "gavel", one, singleGPUJob(0, 2), singleGPUJob(1, 2))
	assert.InDelta(t, 4, even[0].Hours(), 0.11)
	assert.InDelta(t, 4, even[1].Hours(), 0.11)
	heavy := singleGPUJob(0, 2)
	heavy.Priority = 2
	uneven := endTimes(t, "gavel", one, heavy, singleGPUJob(1, 2))
	assert.InDelta(t, 3, uneven[0].Hours(), 0.11, "two of three rounds")
	assert.InDelta(t, 4, uneven[1].Hours(), 0.11)
}

// twoTypes is a cluster of a fast and a slow GPU, and a table that says how much slower two models are there.
func twoTypes(t *testing.T) (nodes []sim.Node, table string) {
	t.Helper()
	table = filepath.Join(t.TempDir(), "speeds.json")
	text := `{"new": {"('picky', 1)": {"null": 8}, "('patient', 1)": {"null": 3}},
		"old": {"('picky', 1)": {"null": 1}, "('patient', 1)": {"null": 2.4}}}`
	require.NoError(t, os.WriteFile(table, []byte(text), 0o600))
	return []sim.Node{{Name: "a", GPUs: 1, Type: "old"}, {Name: "b", GPUs: 1, Type: "new"}}, table
}

// TestGavelTypes: the job that an old GPU would slow down most gets the new one, though the other came first. For the makespan, it lends the new one
// for the part x of the time with which both end together: 0.8 + 0.2x = 1 - 0.875x.
func TestGavelTypes(t *testing.T) {
	nodes, table := twoTypes(t)
	tolerant, sensitive := singleGPUJob(0, 2), singleGPUJob(1, 2)
	tolerant.Model, sensitive.Model = "patient", "picky"
	at := endTimes(t, "gavel,objective=throughput,throughputs="+table, nodes, tolerant, sensitive)
	assert.Equal(t, map[int]time.Duration{0: 144 * time.Minute, 1: 2 * time.Hour}, at, "the old one for two hours, then the new one")
	at = endTimes(t, "gavel,objective=makespan,throughputs="+table, nodes, tolerant, sensitive)
	assert.InDelta(t, 2/0.8372, at[0].Hours(), 0.06)
	assert.InDelta(t, 2/0.8372, at[1].Hours(), 0.06)
	homogeneous := endTimes(t, "gavel", nodes, tolerant, sensitive)
	assert.Equal(t, map[int]time.Duration{0: 2 * time.Hour, 1: 2 * time.Hour}, homogeneous, "without a table, both types are as fast")
}

func TestGavelErrors(t *testing.T) {
	nodes, table := twoTypes(t)
	nodes[0].Type = "ancient"
	c, err := sim.New(sim.FlatNetwork(10), nodes)
	require.NoError(t, err)
	specs := map[string]string{"gavel,objective=joy": "makespan", "gavel,throughputs=" + table: "ancient", "gavel,throughputs=nowhere": "nowhere"}
	for spec, want := range specs {
		_, err := policy.New(spec, &policy.Setup{Cluster: c})
		assert.ErrorContains(t, err, want)
	}
}
