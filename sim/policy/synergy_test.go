package policy_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/sim"
)

// TestSynergyCPUs runs two jobs on four CPUs. A job that demands three CPUs runs at full speed next
// to one that demands one, and at half speed when limited to its proportional share.
func TestSynergyCPUs(t *testing.T) {
	node := []sim.Node{{Name: "n", GPUs: 2, CPUs: 4, MemoryGB: 64}}
	job := func(id int, cpus float64) *sim.Job {
		return &sim.Job{ID: id, GPUs: 1, Duration: time.Hour, CPUs: cpus, MemoryGB: 32, ProportionalSpeed: 0.5}
	}

	ends := endTimes(t, "synergy", node, job(0, 1), job(1, 3))
	assert.Equal(t, map[int]time.Duration{0: time.Hour, 1: time.Hour}, ends)

	ends = endTimes(t, "synergy,alloc=fair", node, job(0, 1), job(1, 3))
	assert.Equal(t, map[int]time.Duration{0: time.Hour, 1: 2 * time.Hour}, ends)

	// The second job needs its proportional share, so the first is cut back as well.
	ends = endTimes(t, "synergy", node, job(0, 3), job(1, 3))
	assert.Equal(t, map[int]time.Duration{0: 2 * time.Hour, 1: 2 * time.Hour}, ends)
}
