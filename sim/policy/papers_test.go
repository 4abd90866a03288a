package policy_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/sim"
)

// TestRunAI follows Run:AI's example: Bob holds all four GPUs, and exactly two of his jobs are
// preempted to give Alice her fair share.
func TestRunAI(t *testing.T) {
	var jobs []*sim.Job
	for i := range 4 {
		jobs = append(jobs, &sim.Job{ID: i, User: "bob", GPUs: 1, Duration: 10 * time.Hour})
	}
	for i := range 3 {
		jobs = append(jobs, &sim.Job{ID: 10 + i, User: "alice", GPUs: 1, Duration: 10 * time.Hour, Submit: time.Hour})
	}

	got := snapshotAt(t, 2*time.Hour, "runai", uniformCluster(t, 1, 4), jobs...)
	assert.Equal(t, map[string]int{"bob": 2, "alice": 2}, got.gpusByUser)
	assert.Equal(t, 2, got.preemptions)
}

// TestRunAIWeights follows the KAI Scheduler's example: two users have quotas of 10 GPUs each and
// share the other 80 in the ratio 3:1.
func TestRunAIWeights(t *testing.T) {
	users := []string{"a", "b"}
	var jobs []*sim.Job
	for i := range 200 { // each user could fill the cluster
		jobs = append(jobs, &sim.Job{ID: i, User: users[i%2], GPUs: 1, Duration: 10 * time.Hour})
	}

	got := snapshotAt(t, time.Hour, "runai,quota=10,weights=a:3/b:1", uniformCluster(t, 25, 4), jobs...)
	assert.Equal(t, map[string]int{"a": 70, "b": 30}, got.gpusByUser)
}

// TestDRS checks that a high-priority job shrinks an elastic job no further than its minimum size,
// and that the elastic job grows back afterward.
func TestDRS(t *testing.T) {
	elastic := &sim.Job{ID: 1, GPUs: 2, Min: 1, Max: 4, Duration: 10 * time.Hour}
	urgent := &sim.Job{ID: 2, GPUs: 3, Priority: 1, Duration: time.Hour, Submit: time.Hour}
	greedy := &sim.Job{ID: 3, GPUs: 4, Priority: 2, Duration: time.Hour, Submit: 90 * time.Minute}

	for _, test := range []struct {
		at       time.Duration
		wantGPUs map[int]int // by job ID
	}{
		{30 * time.Minute, map[int]int{1: 4}},        // elastic has grown into the idle GPUs
		{80 * time.Minute, map[int]int{1: 1, 2: 3}},  // it has shrunk for urgent
		{100 * time.Minute, map[int]int{1: 1, 2: 3}}, // neither can shrink for greedy
		{121 * time.Minute, map[int]int{1: 4, 2: 0}}, // urgent is done, and greedy still does not fit
	} {
		got := snapshotAt(t, test.at, "drs", uniformCluster(t, 1, 4), elastic, urgent, greedy)
		assert.Equal(t, test.wantGPUs, got.gpusByJob, "after %v", test.at)
	}
}
