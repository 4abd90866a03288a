package racks

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The links are token buckets that hold about a millisecond of traffic. Whenever a hypervisor suspends a
// CPU for longer, they fall below their nominal rate, and every time in these tests grows.

// firstPause doubles with every attempt, so that the attempts outlast a busy period of the hypervisor.
const firstPause = 5 * time.Second

// repeatBudget is the time that remains for the pauses and repeated measurements of all tests.
var repeatBudget = 6 * time.Minute

// checkTiming runs check, which measures times and makes assertions about them. It repeats a check that
// fails. If all attempts fail, so does the test.
func checkTiming(t *testing.T, check func(assert.TestingT)) {
	t.Helper()
	pause := time.Duration(0)

	for attempts := 1; ; attempts++ {
		start := time.Now()
		time.Sleep(pause) //nolint:forbidigo // no event announces that the hypervisor is idle again

		var failures failureList
		stolen := stolenDuring(t, func() { check(&failures) })
		if attempts > 1 {
			repeatBudget -= time.Since(start)
		}
		if len(failures) == 0 {
			return
		}

		t.Logf("attempt %d failed; the hypervisor took %.1f%% of the CPU time", attempts, 100*stolen)
		if attempts >= *maxAttempts || repeatBudget <= 0 {
			t.Fatal(strings.Join(failures, "\n"))
		}
		pause = max(2*pause, firstPause)
	}
}

// A failureList collects failed assertions.
type failureList []string

func (l *failureList) Errorf(format string, args ...any) {
	*l = append(*l, fmt.Sprintf(format, args...))
}

// stolenDuring calls f, and returns the share of all CPU time that the hypervisor took meanwhile.
func stolenDuring(t *testing.T, f func()) float64 {
	stolenBefore, totalBefore := cpuTicks(t)
	f()
	stolen, total := cpuTicks(t)
	return (stolen - stolenBefore) / max(total-totalBefore, 1)
}

// cpuTicks reads the first line of /proc/stat. Steal time is its eighth number, and the numbers after it
// are already included in those before; see proc_stat(5).
func cpuTicks(t *testing.T) (stolen, total float64) {
	text, err := os.ReadFile("/proc/stat")
	require.NoError(t, err)

	const stealField = 8 // field 0 is the label "cpu"
	fields := strings.Fields(string(text))
	for i := 1; i <= stealField; i++ {
		ticks, err := strconv.ParseFloat(fields[i], 64)
		require.NoError(t, err)

		total += ticks
		if i == stealField {
			stolen = ticks
		}
	}
	return stolen, total
}
