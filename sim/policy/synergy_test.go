package policy_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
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

// A shareChecker checks the decisions of each round of Synergy.
type shareChecker struct {
	sim.Scheduler
	t *testing.T
}

func (s shareChecker) Schedule(v *sim.View) ([]sim.Decision, sim.Time) {
	decisions, next := s.Scheduler.Schedule(v)
	if len(decisions) == 0 { // between rounds
		return decisions, next
	}

	free := v.GPUs()
	runs := map[*sim.JobState]bool{}
	for _, d := range decisions {
		free -= len(d.Alloc)
		runs[d.Job] = d.Alloc != nil
		for rank, g := range d.Alloc {
			node := &v.Cluster().Nodes[v.Cluster().NodeOf(g)]
			share := node.Share(d.Job.Job, node.GPUs)
			require.GreaterOrEqual(s.t, d.Grants[rank].CPUs, share.CPUs, "job %d at %v", d.Job.ID, v.Now())
			require.GreaterOrEqual(s.t, d.Grants[rank].MemoryGB, share.MemoryGB, "job %d at %v", d.Job.ID, v.Now())
		}
	}
	for _, j := range slices.Concat(v.Waiting(), v.Running()) {
		require.True(s.t, runs[j] || j.GPUs > free, "at %v, job %d waits for %d of %d free GPUs", v.Now(), j.ID, j.GPUs, free)
	}
	return decisions, next
}

// TestSynergyGuarantees checks the paper's promises on generated jobs: none gets less than a GPU-proportional
// share, and none waits for CPUs or memory while GPUs are free.
func TestSynergyGuarantees(t *testing.T) {
	r := testenv.Rand(t)
	trials := 500
	if testing.Short() {
		trials = 20
	}

	for range trials {
		var nodes []sim.Node
		for n := range 1 + r.IntN(4) {
			nodes = append(nodes, sim.Node{Name: fmt.Sprint("n", n), GPUs: 2 + r.IntN(7), CPUs: float64(8 + r.IntN(40)), MemoryGB: 500})
		}
		c := newCluster(t, nodes...)

		jobs := randomGangs(r, c.GPUs())
		for _, j := range jobs {
			j.CPUs = float64(1 + r.IntN(12))
			j.MemoryGB = float64(10 + r.IntN(200))
			j.ProportionalSpeed = 0.5
		}

		scheduler := newScheduler(t, "synergy,order="+[]string{"fifo", "las"}[r.IntN(2)], c)
		_, err := sim.Run(t.Context(), sim.Config{Cluster: c, Scheduler: shareChecker{scheduler, t}, Submitters: submit(jobs...)})
		require.NoError(t, err)
	}
}
