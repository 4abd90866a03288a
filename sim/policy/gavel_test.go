package policy_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
)

// TestGavelShares checks that jobs time-share a GPU in proportion to their weights.
func TestGavelShares(t *testing.T) {
	const tolerance = 0.11 // hours; a little more than one round
	nodes := []sim.Node{{Name: "n", GPUs: 1}}

	even := endTimes(t, "gavel", nodes, singleGPUJob(0, 2), singleGPUJob(1, 2))
	assert.InDelta(t, 4, even[0].Hours(), tolerance)
	assert.InDelta(t, 4, even[1].Hours(), tolerance)

	heavy := singleGPUJob(0, 2)
	heavy.Priority = 2
	uneven := endTimes(t, "gavel", nodes, heavy, singleGPUJob(1, 2))
	assert.InDelta(t, 3, uneven[0].Hours(), tolerance, "the heavier job should get two of every three rounds")
	assert.InDelta(t, 4, uneven[1].Hours(), tolerance)
}

// TestGavelTypes checks that the job that is more sensitive to GPU type gets the fast GPU. With the
// makespan objective, the jobs swap GPUs for the fraction x of the time that makes them finish
// together: 0.8 + 0.2x = 1 - 0.875x.
func TestGavelTypes(t *testing.T) {
	nodes := []sim.Node{{Name: "a", GPUs: 1, Type: "old"}, {Name: "b", GPUs: 1, Type: "new"}}
	tolerant := singleGPUJob(0, 2)
	tolerant.Speeds = map[string]float64{"new": 1, "old": 0.8}
	sensitive := singleGPUJob(1, 2)
	sensitive.Speeds = map[string]float64{"new": 1, "old": 0.125}

	// In two hours on the old GPU, job 0 does 96 of its 120 minutes of work.
	ends := endTimes(t, "gavel,objective=throughput", nodes, tolerant, sensitive)
	assert.Equal(t, map[int]time.Duration{0: 144 * time.Minute, 1: 2 * time.Hour}, ends,
		"job 0 should move to the fast GPU after two hours")

	const commonSpeed = 0.8372 // 0.8 + 0.2x
	ends = endTimes(t, "gavel,objective=makespan", nodes, tolerant, sensitive)
	assert.InDelta(t, 2/commonSpeed, ends[0].Hours(), 0.06)
	assert.InDelta(t, 2/commonSpeed, ends[1].Hours(), 0.06)

	// For contrast, FIFO gives the first node to the first job.
	sensitive.ID, tolerant.ID = 0, 1
	ends = endTimes(t, "fifo", nodes, sensitive, tolerant)
	assert.Equal(t, 16*time.Hour, ends[sensitive.ID], "FIFO should leave the job on the slow GPU")
}

func TestGavelErrors(t *testing.T) {
	_, err := policy.New("gavel,objective=joy", &policy.Setup{Cluster: uniformCluster(t, 1, 1)})
	assert.ErrorContains(t, err, "makespan")
}
