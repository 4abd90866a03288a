package policy_test

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// singleGPUJob returns a job that runs for the given number of hours.
func singleGPUJob(id int, hours float64) *sim.Job {
	return &sim.Job{ID: id, GPUs: 1, Duration: time.Duration(hours * float64(time.Hour))}
}

// submit returns submitters for [sim.Config] that submit each job at its Submit time.
func submit(jobs ...*sim.Job) []sim.Submitter {
	return []sim.Submitter{workload.FromJobs(jobs...).Submitter()}
}

// newCluster returns a cluster of the given nodes on one 10 Gbit/s switch.
func newCluster(t *testing.T, nodes ...sim.Node) *sim.Cluster {
	t.Helper()
	c, err := sim.New(sim.FlatNetwork(10), nodes)
	require.NoError(t, err)
	return c
}

// uniformCluster is like newCluster for identical nodes.
func uniformCluster(t *testing.T, nodes, gpusPerNode int) *sim.Cluster {
	t.Helper()
	c, err := sim.Uniform(nodes, gpusPerNode, sim.FlatNetwork(10))
	require.NoError(t, err)
	return c
}

// newScheduler builds a policy for jobs that communicate at no cost.
func newScheduler(t *testing.T, spec string, c *sim.Cluster) sim.Scheduler {
	t.Helper()
	scheduler, err := policy.New(spec, &policy.Setup{Cluster: c, Costs: &sim.Constant{Cluster: c}})
	require.NoError(t, err)
	return scheduler
}

// endTimes runs a simulation and returns the time at which each job ended, by job ID.
func endTimes(t *testing.T, spec string, nodes []sim.Node, jobs ...*sim.Job) map[int]time.Duration {
	t.Helper()
	c := newCluster(t, nodes...)
	result, err := sim.Run(t.Context(), sim.Config{
		Cluster:    c,
		Scheduler:  newScheduler(t, spec, c),
		Submitters: submit(jobs...),
	})
	require.NoError(t, err)

	ends := map[int]time.Duration{}
	var last time.Duration
	for _, job := range result.Jobs {
		ends[job.ID] = job.End.Round(time.Second)
		last = max(last, job.End)
	}
	assert.Equal(t, last, result.End, "the simulation should end with its last job")
	return ends
}

// snapshot is the state of a simulation. Its maps count the GPUs held.
type snapshot struct {
	gpusByUser  map[string]int
	gpusByJob   map[int]int // has an entry for each job that has ever started
	preemptions int
}

func (s *snapshot) observe(e sim.Event) {
	before := s.gpusByJob[e.Job.ID]
	switch e.Type {
	case "start":
		s.gpusByJob[e.Job.ID] = len(e.GPUs)
	case "stop":
		s.gpusByJob[e.Job.ID] = 0
		s.preemptions++
	case "end":
		s.gpusByJob[e.Job.ID] = 0
	}
	s.gpusByUser[e.Job.User] += s.gpusByJob[e.Job.ID] - before
}

// snapshotAt runs a simulation until the given time and returns its state.
func snapshotAt(t *testing.T, at sim.Time, spec string, c *sim.Cluster, jobs ...*sim.Job) *snapshot {
	t.Helper()
	s := &snapshot{gpusByUser: map[string]int{}, gpusByJob: map[int]int{}}
	_, err := sim.Run(t.Context(), sim.Config{
		Cluster:    c,
		Scheduler:  newScheduler(t, spec, c),
		Submitters: submit(jobs...),
		Until:      at,
		Observe:    s.observe,
	})
	require.NoError(t, err)
	return s
}

// forEachPolicy runs test as a subtest for every in-process policy.
func forEachPolicy(t *testing.T, test func(t *testing.T, spec string)) {
	server := httptest.NewServer(http.HandlerFunc(preferFirstNode))
	defer server.Close()

	for _, def := range policy.Definitions() {
		if def.New == nil {
			continue // runs in a subprocess
		}
		spec := def.Name
		switch def.Name {
		case "extender":
			spec += ",url=" + server.URL
		case "auto": // fewer predictions than by default, since each is a simulation
			spec += ",candidates=fifo-backfill/srtf,loads=0/1.2,every=12h"
		}
		t.Run(def.Name, func(t *testing.T) { test(t, spec) })
	}
}

// preferFirstNode is a scheduler extender that accepts all nodes and prefers the first one offered.
func preferFirstNode(w http.ResponseWriter, r *http.Request) {
	var args struct {
		Nodes struct {
			Items []struct{ Metadata struct{ Name string } }
		}
	}
	_ = json.NewDecoder(r.Body).Decode(&args)
	if r.URL.Path == "/filter" {
		_ = json.NewEncoder(w).Encode(args)
		return
	}

	var scores []map[string]any
	for i, n := range args.Nodes.Items {
		scores = append(scores, map[string]any{"Host": n.Metadata.Name, "Score": 100 - i})
	}
	_ = json.NewEncoder(w).Encode(scores)
}
