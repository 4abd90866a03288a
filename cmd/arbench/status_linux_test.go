package main

import (
	"crypto/rand"
	"encoding/json"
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
	launchenv "github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestStatusFindsJob(t *testing.T) {
	const healthy = "Diagnosis: no fault found."
	job, other := ready(t, "idle"), ready(t, "graceful")
	l, _, err := launchenv.OfProcess(job.ranks[0])
	require.NoError(t, err)
	status := func(variable string, args ...string) *exec.Cmd {
		cmd := command(t, append([]string{"status", "--timeout=1m"}, args...)...)
		cmd.Env = append(cmd.Env, variable)
		return cmd
	}

	r := arbench(t, "status")
	assert.Equal(t, cli.Usage, r.status)
	assert.Contains(t, r.stderr, "several jobs")
	assert.Equal(t, 1, strings.Count(r.stderr, l.Job))
	assert.Contains(t, arbench(t, "status", "--pid", strconv.Itoa(job.cmd.Process.Pid)).stderr, "is not a rank")
	assert.Contains(t, finished(t, status("RINGO_JOB="+rand.Text())).stderr, "found no job")
	assert.Contains(t, finished(t, status("RINGO_STORE="+l.Store)).stdout, healthy)

	dump, trace := filepath.Join(t.TempDir(), "dump"), filepath.Join(t.TempDir(), "trace")
	r = finished(t, status("RINGO_JOB="+l.Job, "--dump", dump, "--perfetto", trace))
	assert.Zero(t, r.status, r.stderr)
	assert.Equal(t, r.stdout, arbench(t, "status", dump).stdout)
	text, _ := os.ReadFile(trace)
	assert.True(t, json.Valid(text), "%s", text)

	watch := startCommand(t, status("RINGO_JOB=ignored", "--watch", "--pid", strconv.Itoa(job.ranks[1])))
	watch.awaitLine(t, healthy)
	for _, p := range []*arbenchProcess{watch, job, other} {
		require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
		assert.Zero(t, p.wait(t, time.Minute))
	}
}

func TestStatusExplainsRejection(t *testing.T) {
	testenv.Long(t)
	job := ready(t, "graceful")
	l, _, err := launchenv.OfProcess(job.ranks[0])
	require.NoError(t, err)
	for token, want := range map[string]string{
		string(l.Token): "set RINGO_JOB=" + strconv.Quote(l.Job),
		rand.Text():     "different job token",
	} {
		cmd := command(t, "status")
		cmd.Env = append(cmd.Env, "RINGO_STORE="+l.Store, "RINGO_JOB=other", "RINGO_TOKEN="+token)
		r := finished(t, cmd)
		assert.Contains(t, r.stderr, want)
		assert.NotContains(t, r.stderr, "frozen")
	}
	require.NoError(t, job.cmd.Process.Signal(syscall.SIGTERM))
	assert.Zero(t, job.wait(t, time.Minute))
}
