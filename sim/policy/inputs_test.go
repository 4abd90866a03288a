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
	"github.com/ringo-ccl/ringo/sim/policy"
)

// variation changes one input of a small, overloaded simulation.
type variation struct {
	job       func(j *sim.Job)
	overrides policy.Overrides
	emulate   string
}

// events returns the log of the simulation.
func (v variation) events(t *testing.T, spec string) (log []string) {
	t.Helper()
	var jobs []*sim.Job
	for id := range 24 {
		j := &sim.Job{
			ID:       id,
			User:     fmt.Sprint(id % 3),
			Submit:   time.Duration(id) * 310 * time.Second,
			GPUs:     []int{4, 1, 2, 6, 1}[id%5],
			Duration: time.Duration(7+id*37%90) * time.Minute,
			Bytes:    1e8,
			Step:     time.Second,
		}
		if id%2 == 1 {
			j.Min = 1
			j.Max = 12
		}
		if v.job != nil {
			v.job(j)
		}
		jobs = append(jobs, j)
	}

	c := uniformCluster(t, 3, 4)
	costs := sim.NewRing(c)
	scheduler, err := policy.New(spec, &policy.Setup{Cluster: c, Costs: costs, Emulate: v.emulate, Customize: v.overrides.Apply})
	require.NoError(t, err)
	_, err = sim.Run(t.Context(), sim.Config{
		Cluster:    c,
		Costs:      costs,
		Scheduler:  scheduler,
		Submitters: submit(jobs...),
		Observe:    func(e sim.Event) { log = append(log, fmt.Sprint(e.At, e.Type, e.Job.ID, e.GPUs)) },
	})
	require.NoError(t, err)
	return log
}

// TestUses checks the policies' claims about their inputs by changing one at a time.
func TestUses(t *testing.T) {
	testenv.Long(t)
	inputs := map[policy.Input]variation{
		policy.InputPriority:  {job: func(j *sim.Job) { j.Priority = float64(1 + j.ID%4*5000) }},
		policy.InputUser:      {job: func(j *sim.Job) { j.User = fmt.Sprint(j.ID / 20) }},
		policy.InputElastic:   {job: func(j *sim.Job) { j.Min, j.Max = 0, 0 }},
		policy.InputNodeCount: {job: func(j *sim.Job) { j.Nodes = min(j.GPUs, 2) }},
		policy.InputRestart:   {overrides: policy.Overrides{Restart: 77 * time.Second}},
		policy.InputExitDelay: {overrides: policy.Overrides{Lease: "optimistic"}},
	}
	usedByAll := []policy.Overrides{
		{Placement: "random"}, {Admission: "load=0.6"}, {Termination: "loss=0.5"}, {Lease: "central"},
	}

	forEachPolicy(t, func(t *testing.T, spec string) {
		def, _, err := policy.Find(spec)
		require.NoError(t, err)
		if def.Name == "auto" {
			spec = "auto,loads=0" // often enough to switch
		}
		baseline := variation{}.events(t, spec)
		matters := func(v variation) bool { return !slices.Equal(baseline, v.events(t, spec)) }

		for input, v := range inputs {
			assert.Equal(t, def.Uses(input), matters(v), "input %d", input)
		}
		for _, simulator := range []string{"blox", "pollux", "synergy", "tiresias"} {
			if matters(variation{emulate: simulator}) { // some variants differ too rarely to check the converse
				assert.True(t, def.Emulates(simulator), simulator)
			}
		}
		for _, overrides := range usedByAll {
			assert.True(t, matters(variation{overrides: overrides}), "%+v", overrides)
		}
	})
}

func TestAllowedNodes(t *testing.T) {
	nodes := []sim.Node{{Name: "a", GPUs: 100}, {Name: "b", GPUs: 100}, {Name: "c", GPUs: 100}}
	forEachPolicy(t, func(t *testing.T, spec string) {
		var jobs []*sim.Job
		for id := range 2 {
			jobs = append(jobs, &sim.Job{ID: id, GPUs: 70, Duration: time.Minute, AllowedNodes: map[string]bool{"b": true}})
		}
		ends := endTimes(t, spec, nodes, jobs...)
		assert.Len(t, ends, 2)
		assert.GreaterOrEqual(t, max(ends[0], ends[1]), 2*time.Minute)
	})
}

func TestOptionsThatAreMistakes(t *testing.T) {
	for spec, want := range map[string]string{
		"las,round=1m,round=2m": "option round is given twice",
		"runai,weights=a:1/a:2": "want one weight for a",
		"las,round=1ns":         "want at least 100ms",
		"themis,lease=1ms":      "want at least 100ms",
	} {
		_, err := policy.New(spec, &policy.Setup{Cluster: uniformCluster(t, 1, 1)})
		assert.ErrorContains(t, err, want, spec)
	}
}
