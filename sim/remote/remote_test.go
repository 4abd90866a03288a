package remote_test

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/remote"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// fifo runs a simulation with the built-in FIFO policy.
func fifo(ctx context.Context, c sim.Config, _ remote.Options) (*sim.Result, error) {
	s, err := policy.New("fifo", &policy.Setup{Cluster: c.Cluster, Costs: c.Costs, Seed: c.Seed})
	if err != nil {
		return nil, err
	}
	c.Scheduler = s
	return sim.Run(ctx, c)
}

// TestMain lets the test binary act as the subprocess.
func TestMain(m *testing.M) {
	if os.Getenv("RINGO_REMOTE") == "" {
		os.Exit(m.Run())
	}
	if err := remote.Serve(os.Stdin, os.Stdout, fifo); err != nil {
		os.Exit(1)
	}
}

// request returns three jobs for two 4-GPU nodes. Job 2 must wait for job 1.
func request() *remote.Request {
	second := 2
	r := &remote.Request{
		Levels:    sim.FlatNetwork(10),
		Nodes:     []sim.Node{{Name: "a", GPUs: 4}, {Name: "b", GPUs: 4}},
		ExplainID: &second,
		Changes:   []sim.Change{{At: 30 * time.Second, Node: "b", GPU: 3}},
	}
	for i, gpus := range []int{5, 6, 2} {
		at := time.Duration(i) * time.Second
		j := &sim.Job{
			ID:       i + 1,
			User:     "u",
			GPUs:     gpus,
			Submit:   at,
			Duration: 10 * time.Second,
			Bytes:    1e9,
			Step:     time.Second,
		}
		r.Jobs = append(r.Jobs, workload.Arrival{At: at, Job: j})
	}
	return r
}

// recordedEvent holds the parts of an event that the protocol preserves.
type recordedEvent struct {
	sim.Event
	job *sim.Job
}

// A recorder collects what a simulation passes to its callbacks.
type recorder struct {
	events  []recordedEvent
	reasons []string
}

func (r *recorder) observe(e sim.Event) {
	recorded := recordedEvent{Event: e}
	if e.Job != nil {
		recorded.job = e.Job.Job
		recorded.Event.Job = nil // the rest of the JobState stays in the subprocess
	}
	r.events = append(r.events, recorded)
}

func (r *recorder) explain(_ sim.Time, reason string) {
	r.reasons = append(r.reasons, reason)
}

// runInProcess simulates r without the protocol.
func runInProcess(t *testing.T, r *remote.Request, rec *recorder) *sim.Result {
	t.Helper()
	cluster, err := sim.New(r.Levels, r.Nodes)
	require.NoError(t, err)
	costs, err := remote.ParseCostModel(r.Cost, cluster)
	require.NoError(t, err)

	trace := &workload.Trace{Jobs: r.Jobs}
	c := sim.Config{
		Cluster:    cluster,
		Costs:      costs,
		Submitters: []sim.Submitter{trace.Submitter()},
		Changes:    r.Changes,
		Observe:    rec.observe,
		ExplainID:  *r.ExplainID,
		Explain:    rec.explain,
	}
	result, err := fifo(t.Context(), c, remote.Options{})
	require.NoError(t, err)
	return result
}

// TestRun checks that remote and in-process simulations produce the same events and result.
func TestRun(t *testing.T) {
	t.Setenv("RINGO_REMOTE", "1")
	program, err := os.Executable()
	require.NoError(t, err)

	for _, costs := range []string{"ring", "none", "constant=2"} {
		r := request()
		r.Cost = costs
		var inProcess, subprocess recorder
		want := runInProcess(t, r, &inProcess)
		got, err := remote.Run(t.Context(), program, r, subprocess.observe, subprocess.explain)
		require.NoError(t, err)

		assert.Equal(t, want, got)
		assert.Equal(t, inProcess.events, subprocess.events)
		assert.NotEmpty(t, inProcess.reasons)
		assert.Equal(t, inProcess.reasons, subprocess.reasons)
	}
}

// TestFailures checks that subprocess errors and partial results reach the caller.
func TestFailures(t *testing.T) {
	t.Setenv("RINGO_REMOTE", "1")
	program, err := os.Executable()
	require.NoError(t, err)

	r := request()
	r.Jobs[1].GPUs = 9 // more than the cluster has, which also blocks the job behind it
	result, err := remote.Run(t.Context(), program, r, nil, nil)
	assert.ErrorContains(t, err, "can never be scheduled")
	require.NotNil(t, result)
	assert.Len(t, result.Jobs, 1)

	r = request()
	r.Cost = "free"
	_, err = remote.Run(t.Context(), program, r, nil, nil)
	assert.ErrorContains(t, err, `unknown cost model "free"; available: ring, none`)

	_, err = remote.Run(t.Context(), "/bin/false", r, nil, nil)
	assert.ErrorContains(t, err, "/bin/false: exit status 1")
	_, err = remote.Run(t.Context(), "/no/such/program", r, nil, nil)
	assert.ErrorContains(t, err, "no such file")
}

// TestRunKeepsTraffic checks that the subprocess gets a job's groups, and not only their summary.
func TestRunKeepsTraffic(t *testing.T) {
	t.Setenv("RINGO_REMOTE", "1")
	program, err := os.Executable()
	require.NoError(t, err)

	// The first two jobs take 3 GPUs of each node, so the third spans both.
	r := request()
	r.Jobs[0].GPUs = 3
	r.Jobs[1].GPUs = 3
	r.Jobs[2].SetTraffic(&placement.Job{Ranks: 2, StepS: 1, Groups: []placement.Group{
		{Operations: []placement.Operation{{Name: "broadcast", Calls: 100, Bytes: 1e5}}},
	}})

	want := runInProcess(t, r, &recorder{})
	got, err := remote.Run(t.Context(), program, r, nil, nil)
	require.NoError(t, err)
	assert.Equal(t, want.Summary(), got.Summary())
}
