package field

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m.Run, harness.Train)) }

// endless is the plan for jobs that run until they fail or are stopped.
var endless = harness.Plan{Steps: harness.Endless, Pause: 20 * time.Millisecond}

// newNetwork marks t as slow and parallel, and creates n hosts for it.
func newNetwork(t *testing.T, n int, lans ...testhosts.LAN) *testhosts.Network {
	testenv.Long(t)
	t.Parallel()
	return testhosts.New(t, n, lans...)
}

// newHosts is like newNetwork, for tests that leave the network alone.
func newHosts(t *testing.T, n int, lans ...testhosts.LAN) []*testhosts.Host {
	return newNetwork(t, n, lans...).Hosts
}

// fileStore returns the address of a new store in a directory that all hosts share.
func fileStore(t *testing.T) string {
	return "file://" + filepath.Join(t.TempDir(), "store")
}

// identicalJobs returns n jobs that differ only in their port, for a scenario that depends on timing.
func identicalJobs(t *testing.T, n int, plan harness.Plan, hosts ...*testhosts.Host) []*harness.Job {
	var jobs []*harness.Job
	for i := range n {
		j := harness.NewTestJob(t, fmt.Sprint("job", i), plan, hosts...)
		j.Port = harness.Port + i
		jobs = append(jobs, j)
	}
	return jobs
}

// start starts all ranks of jobs.
func start(t *testing.T, jobs ...*harness.Job) {
	t.Helper()
	for _, j := range jobs {
		require.NoError(t, j.StartAll())
	}
}

// withTimeout returns the test's context with a timeout. Unless [testenv.Timed], that only ends a hung test.
func withTimeout(t *testing.T, timeout time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), testenv.TimeLimit(timeout))
	t.Cleanup(cancel)
	return ctx
}

// idleOrBusy selects a timeout of the library that a test waits for, and that healthy ranks must not miss meanwhile.
// busy must be at least the default peer timeout, which all tests assume that a healthy rank can meet.
func idleOrBusy(idle, busy time.Duration) time.Duration {
	if testenv.Timed() {
		return idle
	}
	return busy
}

// expect waits for an event of the given kind from each rank and returns the events.
func expect(t *testing.T, timeout time.Duration, kind harness.Kind, ranks ...*harness.Rank) []harness.Event {
	t.Helper()
	ctx := withTimeout(t, timeout)

	var events []harness.Event
	for _, r := range ranks {
		e, err := r.WaitFor(ctx, kind)
		require.NoError(t, err, "%s: no %s event within %v", r.Name, kind, testenv.TimeLimit(timeout))
		events = append(events, e)
	}
	return events
}

// expectDone waits for the jobs to finish successfully.
func expectDone(t *testing.T, timeout time.Duration, jobs ...*harness.Job) {
	t.Helper()
	for _, j := range jobs {
		expect(t, timeout, harness.Done, j.Ranks...)
	}
}

// expectFailure waits for each rank to fail and returns the events. An error must identify one of the
// faulty ranks and must not expose a raw context error.
func expectFailure(t *testing.T, timeout time.Duration, faulty []int, ranks ...*harness.Rank) []harness.Event {
	t.Helper()
	failures := expect(t, timeout, harness.Failed, ranks...)
	for i, e := range failures {
		assert.Contains(t, faulty, e.FailedRank, "%s blamed the wrong rank: %s", ranks[i].Name, e.Text)
		assert.NotRegexp(t, "context (deadline exceeded|canceled|ended)", e.Text)
	}
	return failures
}

// expectExit waits for the ranks to exit, with any status.
func expectExit(t *testing.T, ranks ...*harness.Rank) {
	t.Helper()
	for _, r := range ranks {
		_, err := r.Wait(t.Context())
		require.NoError(t, err)
	}
}
