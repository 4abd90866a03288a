package racks

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// maxBusyShare is the largest share of the CPU time that may be in use during a measurement. The cost model assumes
// that the CPUs keep up with the network. On busier CPUs, the ranks wait for their turn and the emulated links fall
// below their nominal rate, so a time says nothing about the model.
const maxBusyShare = 0.75

// checkTiming calls check once, which measures times and makes assertions about them. If an assertion fails, so does
// the test, unless the CPUs were too busy. The test is then skipped, because it has no verdict.
func checkTiming(t *testing.T, check func(assert.TestingT)) {
	t.Helper()

	var failures failureList
	busyShare := busyShareDuring(t, func() { check(&failures) })
	t.Logf("the CPUs were %.0f%% busy", 100*busyShare)
	if len(failures) == 0 {
		return
	}

	if busyShare > maxBusyShare {
		t.Skipf("no verdict: the CPUs were more than %.0f%% busy; repeat the test on an idle machine, or on one with more CPUs\n%s",
			100*maxBusyShare, failures)
	}
	t.Fatal(failures)
}

// A failureList collects failed assertions.
type failureList []string

func (l *failureList) Errorf(format string, args ...any) {
	*l = append(*l, fmt.Sprintf(format, args...))
}

func (l failureList) String() string { return strings.Join(l, "\n") }

// busyShareDuring calls f, and returns the share of all CPU time that was in use meanwhile. That includes the time
// that a hypervisor took.
func busyShareDuring(t *testing.T, f func()) float64 {
	idleBefore, totalBefore := cpuTicks(t)
	f()
	idle, total := cpuTicks(t)
	return 1 - (idle-idleBefore)/max(total-totalBefore, 1)
}

// cpuTicks reads the first line of /proc/stat; see proc_stat(5).
func cpuTicks(t *testing.T) (idle, total float64) {
	text, err := os.ReadFile("/proc/stat")
	require.NoError(t, err)

	// Field 0 is the label "cpu". The fields after the steal time are already included in those before it.
	const (
		idleField   = 4
		ioWaitField = 5
		stealField  = 8
	)
	fields := strings.Fields(string(text))
	for i := 1; i <= stealField; i++ {
		ticks, err := strconv.ParseFloat(fields[i], 64)
		require.NoError(t, err)

		total += ticks
		if i == idleField || i == ioWaitField {
			idle += ticks
		}
	}
	return idle, total
}
