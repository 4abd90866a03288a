package field

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/job"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

func TestMain(m *testing.M) {
	if job.IsRank() {
		os.Exit(job.Main())
	}
	os.Exit(m.Run())
}

// hosts marks t as slow and parallel, and creates n hosts for it.
func hosts(t *testing.T, n int, lans ...testhosts.LAN) []*testhosts.Host {
	return network(t, n, lans...).Hosts
}

func network(t *testing.T, n int, lans ...testhosts.LAN) *testhosts.Network {
	testenv.Long(t)
	t.Parallel()
	return testhosts.New(t, n, lans...)
}

// start starts all ranks of jobs. Their output is logged if t fails.
func start(t *testing.T, jobs ...*job.Job) {
	t.Helper()
	for _, j := range jobs {
		t.Cleanup(func() { logOnFailure(t, j) })
		require.NoError(t, j.Start())
	}
}

func logOnFailure(t *testing.T, j *job.Job) {
	if !t.Failed() {
		return
	}
	for _, r := range j.Ranks {
		if r != nil {
			lines, _ := r.Lines()
			t.Logf("%s:\n%s", r.Name, strings.Join(lines[max(0, len(lines)-8):], "\n"))
		}
	}
}

// expect waits for an event of the given kind from each rank and returns the events.
func expect(t *testing.T, timeout time.Duration, kind job.Kind, ranks ...*job.Rank) (events []job.Event) {
	t.Helper()
	ctx := deadline(t, timeout)
	for _, r := range ranks {
		e, err := r.WaitFor(ctx, kind)
		require.NoError(t, err, "%s: no %s event within %v", r.Name, kind, timeout)
		events = append(events, e)
	}
	return events
}

// deadline returns the test's context with a timeout.
func deadline(t *testing.T, timeout time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	return ctx
}

// expectDone waits for the jobs to finish successfully.
func expectDone(t *testing.T, timeout time.Duration, jobs ...*job.Job) {
	t.Helper()
	for _, j := range jobs {
		expect(t, timeout, job.Done, j.Ranks...)
	}
}

// expectFailure waits for each rank to fail. Its error must identify one of the faulty ranks and
// must not expose a raw context error.
func expectFailure(t *testing.T, timeout time.Duration, faulty []int, ranks ...*job.Rank) {
	t.Helper()
	for i, e := range expect(t, timeout, job.Failed, ranks...) {
		assert.True(t, slices.Contains(faulty, e.FailedRank),
			"%s blamed rank %d, want one of %v: %s", ranks[i].Name, e.FailedRank, faulty, e.Text)
		assert.NotRegexp(t, "context (deadline exceeded|canceled|ended)", e.Text)
	}
}

// endless is the plan for jobs that run until they fail or are stopped.
var endless = job.Plan{Steps: job.Endless, Pause: 20 * time.Millisecond}
