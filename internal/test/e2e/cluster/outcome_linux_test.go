package cluster

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/emulator"
)

// hangLimit is the time after which a job counts as hung. The longest job takes over a minute on two
// busy CPUs.
const hangLimit = 6 * time.Minute

// A result describes a job that has ended.
type result struct {
	statuses []int     // the exit status of each process
	outputs  []string  // the stdout and stderr of each process
	steps    []outcome // nil for a command
}

// run runs the steps on all ranks of c, logs their outcomes, and fails t if a rank fails or leaks.
func run(t *testing.T, c *emulator.Cluster, steps ...step) result {
	t.Helper()
	r := await(t, c.Start(t, steps))
	r.requireSuccess(t)
	requireReleased(t, c)

	r.steps = make([]outcome, len(steps))
	for _, output := range r.outputs {
		for _, rank := range harness.Reports[report](t, output) {
			r.steps[rank.Step] = append(r.steps[rank.Step], rank)
		}
	}
	for i, s := range steps {
		if s.Op != "" {
			t.Logf("step %d: %s: %v", i, s.Op, r.steps[i])
		}
	}
	return r
}

// runCommand runs "arbench" or "ringo" as all ranks of c. It may fail.
func runCommand(t *testing.T, c *emulator.Cluster, name string, args ...string) result {
	t.Helper()
	program := append([]string{emulator.Command(name)}, args...)
	return await(t, c.Start(t, nil, program...))
}

func await(t *testing.T, job *harness.Job) result {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangLimit)
	defer cancel()

	var r result
	for _, rank := range job.Ranks {
		status, err := rank.Wait(ctx)
		require.NoError(t, err)
		r.statuses = append(r.statuses, status)
		r.outputs = append(r.outputs, rank.Output())
	}
	return r
}

// requireSuccess fails t unless all processes have succeeded. The job then logs their output.
func (r result) requireSuccess(t *testing.T) {
	t.Helper()
	require.Equal(t, make([]int, len(r.statuses)), r.statuses, "exit statuses")
}

func requireReleased(t *testing.T, c *emulator.Cluster) {
	t.Helper()
	for _, p := range c.Places() {
		require.NoError(t, c.CheckReleased(p))
	}
}

// warnings returns the lines that any process has logged at that level, except for the evictions that the test
// has asked for.
func (r result) warnings() []string {
	var lines []string
	for _, output := range r.outputs {
		for line := range strings.Lines(output) {
			if strings.Contains(line, " WARN ") && !strings.Contains(line, ": excluded by rank ") {
				lines = append(lines, strings.TrimSpace(line))
			}
		}
	}
	return lines
}

// An outcome holds the reports on one step, in the order of the processes that remain. Its methods give
// traffic as a multiple of the message size.
type outcome []report

// total returns the sum of the counters of all ranks.
func (o outcome) total() emulator.Counters {
	var sum emulator.Counters
	for _, r := range o {
		sum = sum.Plus(r.Counters)
	}
	return sum
}

// most returns the largest value that count has for the driver calls of a rank.
func (o outcome) most(count func(emulator.DriverCounters) int64) int64 {
	var largest int64
	for _, r := range o {
		largest = max(largest, count(r.Counters.Driver))
	}
	return largest
}

func (o outcome) perMessage(bytes int64) float64 { return float64(bytes) / float64(max(o[0].Bytes, 1)) }

// driverCalls returns the most calls that a rank has made.
func (o outcome) driverCalls() int64 { return o.most(emulator.DriverCounters.Calls) }

// viaHost returns the most that a rank has copied between GPU and host memory.
func (o outcome) viaHost() float64 { return o.perMessage(o.most(emulator.DriverCounters.HostBytes)) }

// busiestNIC returns the most that a NIC has sent or received.
func (o outcome) busiestNIC() float64 { return o.perMessage(o.total().NIC.Busiest()) }

// withinHosts returns what all NICs together have sent to a NIC of their own host.
func (o outcome) withinHosts() float64 { return o.perMessage(o.total().NIC.LocalBytes) }

func (o outcome) String() string {
	first := o[0]
	return fmt.Sprintf("%d bytes, %s over %s, path %q: %d driver calls, busiest NIC %.3f, within hosts %.3f, via host %.3f",
		first.Bytes, first.Choice.Algorithm, first.Info.Transport, first.Info.GPU.Path,
		o.driverCalls(), o.busiestNIC(), o.withinHosts(), o.viaHost())
}
