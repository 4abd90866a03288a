package main

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	launchenv "github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestStatusFindsJob(t *testing.T) {
	testenv.Long(t)
	const healthy = "Diagnosis: no fault found."
	job := ready(t, "idle")
	other := ready(t, "graceful")
	l, _, err := launchenv.OfProcess(job.Ranks[0])
	require.NoError(t, err)
	status := func(variable string, args ...string) *exec.Cmd {
		cmd := binary.Command(t, append([]string{"status", "--timeout=1m"}, args...)...)
		cmd.Env = append(cmd.Env, variable)
		return cmd
	}

	// With two jobs on the host, the user must choose one.
	r := ringo(t, "status")
	assert.Equal(t, cli.Usage, r.Status)
	assert.Contains(t, r.Stderr, "several jobs")
	assert.Equal(t, 1, strings.Count(r.Stderr, l.Job))
	assert.Contains(t, r.Stderr, fmt.Sprintf("(%q, %s)", filepath.Base(os.Args[0]), l.Job))
	assert.Contains(t, ringo(t, "status", "--pid", strconv.Itoa(job.Cmd.Process.Pid)).Stderr, "is not a rank")
	assert.Contains(t, cmdtest.Run(t, status("RINGO_JOB="+rand.Text())).Stderr, "found no job")
	assert.Contains(t, cmdtest.Run(t, status("RINGO_STORE="+l.Store)).Stdout, healthy)

	// A saved dump gives the same report as the running job.
	dump := filepath.Join(t.TempDir(), "dump")
	trace := filepath.Join(t.TempDir(), "trace")
	r = cmdtest.Run(t, status("RINGO_JOB="+l.Job, "--dump", dump, "--perfetto", trace))
	assert.Zero(t, r.Status, r.Stderr)
	assert.Equal(t, r.Stdout, ringo(t, "status", dump).Stdout)
	text, _ := os.ReadFile(trace)
	assert.True(t, json.Valid(text), "%s", text)

	// --pid takes precedence over the environment.
	watch := cmdtest.Start(t, status("RINGO_JOB=ignored", "--watch", "--pid", strconv.Itoa(job.Ranks[1])))
	watch.AwaitLine(t, healthy)

	for _, p := range []*cmdtest.Process{watch, job, other} {
		require.NoError(t, p.Cmd.Process.Signal(syscall.SIGTERM))
		assert.Zero(t, p.Wait(t, time.Minute))
	}
}

func TestStatusShowsLineOfCode(t *testing.T) {
	testenv.Long(t)
	job := ready(t, "skip-agree")
	dump := filepath.Join(t.TempDir(), "dump")
	var report string
	require.Eventually(t, func() bool { // it takes 2 s until a wait is a finding
		report = ringo(t, "status", "--timeout=1m", "--dump", dump, "--pid", strconv.Itoa(job.Ranks[0])).Stdout
		return strings.Contains(report, "Where rank 1 ")
	}, testenv.HangTimeout, 200*time.Millisecond)

	assert.Contains(t, report, "agree #1")
	assert.Regexp(t, `\.skipAgree +scenario_test.go:\d+\n`, report)
	assert.NotContains(t, report, "Where rank 0 ")
	assert.NotContains(t, report, "membership.", "Ringo's own goroutines are hidden")
	assert.Equal(t, report, ringo(t, "status", dump).Stdout)

	require.NoError(t, job.Cmd.Process.Signal(syscall.SIGTERM))
	assert.Zero(t, job.Wait(t, time.Minute), "the ranks have kept running")
}

func TestStatusListsSpares(t *testing.T) {
	testenv.Long(t)
	job := ready(t, "idle", "--spares", "1")
	require.EventuallyWithT(t, func(c *assert.CollectT) { // the spare may still be starting
		r := ringo(t, "status", "--timeout=1m", "--pid", strconv.Itoa(job.Ranks[0]))
		assert.Zero(c, r.Status, r.Stdout)
		assert.Contains(c, r.Stdout, "size 2")
		assert.Contains(c, r.Stdout, "Waiting as spares: rank 2 on ")
	}, testenv.HangTimeout, 10*time.Millisecond)

	// The signal kills the spare, which does not fail the job.
	require.NoError(t, job.Cmd.Process.Signal(syscall.SIGTERM))
	assert.Zero(t, job.Wait(t, time.Minute))
}

func TestStatusExplainsRejection(t *testing.T) {
	testenv.Long(t)
	job := ready(t, "graceful")
	l, _, err := launchenv.OfProcess(job.Ranks[0])
	require.NoError(t, err)

	wantByToken := map[string]string{
		string(l.Token): "set RINGO_JOB=" + strconv.Quote(l.Job),
		rand.Text():     "different job token",
	}
	for token, want := range wantByToken {
		cmd := binary.Command(t, "status")
		cmd.Env = append(cmd.Env, "RINGO_STORE="+l.Store, "RINGO_JOB=other", "RINGO_TOKEN="+token)
		r := cmdtest.Run(t, cmd)
		assert.Contains(t, r.Stderr, want)
		assert.NotContains(t, r.Stderr, "frozen")
	}

	require.NoError(t, job.Cmd.Process.Signal(syscall.SIGTERM))
	assert.Zero(t, job.Wait(t, time.Minute))
}
