package policy_test

import (
	"math"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
)

// TestNodeModel checks that memory, CPUs and GPU speeds have their effect under every policy. Two
// one-hour jobs run on a node that has a GPU for each.
func TestNodeModel(t *testing.T) {
	tests := map[string]struct {
		node      sim.Node
		job       sim.Job
		wantHours float64 // until both jobs have ended
	}{
		"enough of everything": {sim.Node{CPUs: 8, MemoryGB: 16}, sim.Job{CPUs: 4, MemoryGB: 8}, 1},
		"memory":               {sim.Node{MemoryGB: 16}, sim.Job{MemoryGB: 10}, 2},
		"CPU reservations":     {sim.Node{CPUs: 8}, sim.Job{CPUs: 8}, 2},
		"CPU contention":       {sim.Node{CPUs: 8}, sim.Job{CPUs: 1, CPUUsage: 6}, 1.5}, // each gets 4 of its 6
		"slow GPUs":            {sim.Node{Speed: 0.25}, sim.Job{}, 4},
		"fast GPUs":            {sim.Node{Speed: 4}, sim.Job{}, 0.25},
		"time limit":           {sim.Node{}, sim.Job{Limit: 30 * time.Minute}, 0.5},
	}
	forEachPolicy(t, func(t *testing.T, spec string) {
		for name, test := range tests {
			node := test.node
			node.Name = "n"
			node.GPUs = 2
			first := test.job
			first.GPUs = 1
			first.Duration = time.Hour
			second := first
			second.ID = 1

			ends := endTimes(t, spec, []sim.Node{node}, &first, &second)
			assert.InDelta(t, test.wantHours, max(ends[0], ends[1]).Hours(), 0.05, name)
		}
	})
}

// TestMixedCluster runs random jobs on unequal nodes with failures and cancellations. The engine
// rejects any decision that overcommits a node or concerns a canceled job.
func TestMixedCluster(t *testing.T) {
	c := newCluster(t,
		sim.Node{Name: "a", GPUs: 4, CPUs: 16, MemoryGB: 64, Type: "new"},
		sim.Node{Name: "b", GPUs: 4, CPUs: 8, MemoryGB: 128, Type: "new"},
		sim.Node{Name: "c", GPUs: 8, CPUs: 8, MemoryGB: 16, Type: "old", Speed: 0.5},
	)
	outage := []sim.Change{ // the order does not matter
		{At: time.Hour, Node: "a", GPU: -1, Up: true},
		{At: 20 * time.Minute, Node: "a", GPU: -1},
	}

	forEachPolicy(t, func(t *testing.T, spec string) {
		// Each seed has its own hint level and placement.
		for seed, hints := range policy.HintLevels {
			costs := sim.NewRing(c)
			overrides := policy.Overrides{Hints: hints, Admission: "load=2", Placement: policy.Placements[seed].Name}
			scheduler, err := policy.New(spec, &policy.Setup{Cluster: c, Costs: costs, Customize: overrides.Apply})
			require.NoError(t, err)

			jobs := randomJobs(uint64(seed))
			result, err := sim.Run(t.Context(), sim.Config{
				Cluster:    c,
				Scheduler:  scheduler,
				Costs:      costs,
				Submitters: submit(jobs...),
				Changes:    outage,
			})
			require.NoError(t, err, "seed %d", seed)
			assert.Positive(t, result.Canceled, "seed %d", seed)
			assert.Len(t, jobs, len(result.Jobs)+result.Canceled, "seed %d", seed)
		}
	})
}

// randomJobs returns jobs of three users, some of them elastic. A fifth are to be canceled, and
// another fifth need the new GPU type.
func randomJobs(seed uint64) []*sim.Job {
	r := rand.New(rand.NewPCG(seed, 0))
	var jobs []*sim.Job
	for id := range 30 {
		j := &sim.Job{
			ID:         id,
			User:       strconv.Itoa(id % 3),
			Submit:     time.Duration(id) * time.Minute,
			Priority:   float64(r.IntN(2)),
			GPUs:       1 + r.IntN(4),
			Min:        r.IntN(2),
			Max:        8 * r.IntN(2),
			Duration:   time.Duration(1+r.IntN(30)) * time.Minute,
			CPUs:       4 * r.Float64(),
			CPUUsage:   4 * r.Float64(),
			MemoryGB:   30 * r.Float64(),
			Bytes:      1e8,
			Step:       time.Second / 4,
			Checkpoint: 7 * time.Minute,
		}
		switch id % 5 {
		case 0:
			j.Cancel = j.Submit + time.Duration(r.IntN(600))*time.Second
		case 1:
			j.Speeds = map[string]float64{"new": 2}
		}
		jobs = append(jobs, j)
	}
	return jobs
}

// TestPreemptionForMemory checks that a short job preempts the job whose memory it needs, although
// GPUs are free. The bystander has the lowest priority but keeps running.
func TestPreemptionForMemory(t *testing.T) {
	long := singleGPUJob(0, 5)
	long.MemoryGB = 10
	bystander := singleGPUJob(1, 9)
	bystander.MemoryGB = 1
	short := singleGPUJob(2, 1)
	short.MemoryGB = 10
	short.Submit = time.Hour

	ends := endTimes(t, "srtf", []sim.Node{{Name: "n", GPUs: 4, MemoryGB: 16}}, long, bystander, short)
	assert.Equal(t, map[int]time.Duration{0: 6 * time.Hour, 1: 9 * time.Hour, 2: 2 * time.Hour}, ends)
}

// TestDRSWeights checks that jobs of equal priority run in order of descending CPUs plus memory.
func TestDRSWeights(t *testing.T) {
	light := singleGPUJob(0, 1)
	needsCPUs := singleGPUJob(1, 1)
	needsCPUs.CPUs = 4
	needsMemory := singleGPUJob(2, 1)
	needsMemory.MemoryGB = 8

	ends := endTimes(t, "drs", []sim.Node{{Name: "n", GPUs: 1}}, light, needsCPUs, needsMemory)
	assert.Equal(t, map[int]time.Duration{2: time.Hour, 1: 2 * time.Hour, 0: 3 * time.Hour}, ends)
}

// TestLossThreshold checks where a job stops if its loss falls like exp(-decay * progress).
func TestLossThreshold(t *testing.T) {
	const decay = 20
	for _, threshold := range []float64{0.002, 0.1, 0.9} {
		j := &sim.Job{Loss: decay}
		stop := policy.ByLoss(1, threshold).Fraction(j)
		assert.InDelta(t, -math.Log(threshold)/decay, stop, 1e-6)
		assert.InDelta(t, threshold, j.Loss.At(stop), 1e-9)
	}
}

// TestLinks checks that the bandwidth placement finds the fast link, between GPUs 0 and 2. On a slow
// link, the AllReduce takes 40 ms instead of 20, and a step 60 ms instead of 40. The test also checks
// that a Policy literal is ready to use.
func TestLinks(t *testing.T) {
	c := newCluster(t, sim.Node{Name: "n", GPUs: 3, Links: [][]float64{
		{0, 25, 50},
		{25, 0, 25},
		{50, 25, 0},
	}})
	hoursUnder := func(p *policy.Policy) float64 {
		result, err := sim.Run(t.Context(), sim.Config{
			Cluster:    c,
			Scheduler:  p,
			Costs:      sim.NewRing(c),
			Submitters: submit(&sim.Job{GPUs: 2, Duration: time.Hour, Bytes: 1e9, Step: 20 * time.Millisecond}),
		})
		require.NoError(t, err)
		return result.End.Hours()
	}

	assert.InDelta(t, 1.5, hoursUnder(&policy.Policy{}), 0.001)
	assert.InDelta(t, 1, hoursUnder(&policy.Policy{Placement: policy.Bandwidth}), 0.001)
}
