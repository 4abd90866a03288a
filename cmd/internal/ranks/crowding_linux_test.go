package ranks

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// startShell starts a script as a rank whose time to start never runs out.
func startShell(t *testing.T, script string) *process {
	cmd := exec.CommandContext(t.Context(), "sh", "-c", script)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // the end of the context has killed it
	return &process{cmd: cmd, began: time.Now().Add(time.Hour)}
}

func TestThrottleWaitsOnlyForStartingRanks(t *testing.T) {
	busy := startShell(t, "while :; do :; done")
	waiting := startShell(t, "exec sleep 1000")
	// mayStartAfter reports whether a rank may start if ahead is followed by the given number of others.
	mayStartAfter := func(ahead *process, others int) bool {
		started := append([]*process{ahead}, slices.Repeat([]*process{busy}, others)...)
		l := Local{Ranks: 2 * crowdSize(), started: started}
		return l.MayStart()
	}
	crowd := crowdSize() - 1

	assert.True(t, mayStartAfter(busy, crowd-1), "a small job is never throttled")
	require.Eventually(t, func() bool { return !mayStartAfter(busy, crowd) }, testenv.HangTimeout, time.Millisecond)
	require.Eventually(t, func() bool { return mayStartAfter(waiting, crowd) }, testenv.HangTimeout, time.Millisecond,
		"other busy processes do not count")

	busy.began = time.Now().Add(-maxStartupTime)
	assert.True(t, mayStartAfter(busy, crowd), "a rank may compute for long before it joins")
}

// rankSettings runs a job and returns the GOMAXPROCS and the timer slack of its last rank.
func rankSettings(t *testing.T, ranks int, env ...string) (maxProcs string, slack time.Duration) {
	report := filepath.Join(t.TempDir(), "report")
	c := Supervisor{Ranks: ranks, Command: func(rank int) (*exec.Cmd, error) {
		script := "exit 0"
		if rank == ranks-1 {
			script = `read slack </proc/self/timerslack_ns; echo "$GOMAXPROCS,$slack" >"$0"`
		}
		cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", script, report)
		cmd.Env = append([]string{"PATH=/bin"}, env...)
		return cmd, nil
	}}

	done := make(chan error)
	go func() { // Run keeps its thread
		_, err := c.Run(t.Context(), nil)
		done <- err
	}()
	require.NoError(t, <-done)

	text, err := os.ReadFile(report)
	require.NoError(t, err)
	maxProcs, slackText, _ := strings.Cut(strings.TrimSpace(string(text)), ",")
	nanoseconds, err := strconv.Atoi(slackText)
	if err != nil {
		testenv.Missing(t, "timerslack", "cannot read /proc/self/timerslack_ns")
	}
	return maxProcs, time.Duration(nanoseconds)
}

func TestSettingsOfCrowdedJob(t *testing.T) {
	if runtime.NumCPU() > 16 {
		testenv.Long(t) // starts many processes
	}
	const crowdedSlack = crowdedRanksPerCPU * slackPerRank

	maxProcs, slack := rankSettings(t, crowdSize())
	assert.Empty(t, maxProcs)
	assert.NotEqual(t, crowdedSlack, slack)

	maxProcs, slack = rankSettings(t, crowdSize()+1)
	assert.Equal(t, "1", maxProcs)
	assert.GreaterOrEqual(t, slack, crowdedSlack)

	maxProcs, _ = rankSettings(t, crowdSize()+1, "GOMAXPROCS=3")
	assert.Equal(t, "3", maxProcs)
}
