package remote_test

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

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
	if remote.Serve(os.Stdin, os.Stdout, fifo) != nil {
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
		j := &sim.Job{ID: i + 1, User: "u", GPUs: gpus, Submit: at, Duration: 10 * time.Second, Bytes: 1e9, Step: time.Second}
		r.Jobs = append(r.Jobs, workload.Arrival{At: at, Job: j})
	}
	return r
}

// recordedEvent holds the parts of an event that the protocol preserves.
type recordedEvent struct {
	sim.Event
	job *sim.Job
}

// TestRun checks that remote and in-process simulations produce the same events and result.
func TestRun(t *testing.T) {
	t.Setenv("RINGO_REMOTE", "1")
	program, err := os.Executable()
	require.NoError(t, err)
	for _, costs := range []string{"ring", "none", "constant=2"} {
		r := request()
		r.Cost = costs
		var localEvents, remoteEvents []recordedEvent
		var localReasons, remoteReasons []string
		record := func(to *[]recordedEvent) func(sim.Event) {
			return func(e sim.Event) {
				event := recordedEvent{Event: e}
				if e.Job != nil {
					event.job, event.Job = e.Job.Job, nil
				}
				*to = append(*to, event)
			}
		}
		cluster, err := sim.New(r.Levels, r.Nodes)
		require.NoError(t, err)
		c := sim.Config{
			Cluster:    cluster,
			Submitters: []sim.Submitter{(&workload.Trace{Jobs: r.Jobs}).Submitter()},
			Changes:    r.Changes,
			Observe:    record(&localEvents),
			ExplainID:  2,
			Explain:    func(_ sim.Time, text string) { localReasons = append(localReasons, text) },
		}
		c.Costs, err = remote.ParseCostModel(costs, cluster)
		require.NoError(t, err)
		want, err := fifo(t.Context(), c, remote.Options{})
		require.NoError(t, err)
		got, err := remote.Run(t.Context(), program, r, record(&remoteEvents), func(_ sim.Time, text string) {
			remoteReasons = append(remoteReasons, text)
		})
		require.NoError(t, err)
		assert.Equal(t, want, got)
		assert.Equal(t, localEvents, remoteEvents)
		assert.NotEmpty(t, localReasons)
		assert.Equal(t, localReasons, remoteReasons)
	}
}

// TestFailures checks that subprocess errors and partial results reach the caller.
func TestFailures(t *testing.T) {
	t.Setenv("RINGO_REMOTE", "1")
	program, err := os.Executable()
	require.NoError(t, err)
	r := request()
	r.Jobs[1].GPUs = 9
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
