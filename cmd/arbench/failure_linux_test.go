package main

import (
	"bufio"
	"bytes"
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
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// longRun holds the arguments of a run that outlasts any test.
var longRun = []string{"-np", "3", "-b", "1M", "-e", "1M", "-n", "1000000", "-w", "1", "-c", "0"}

// start starts arbench and waits for the table header, which implies that all ranks have joined.
func start(t *testing.T, args ...string) *cmdtest.Process {
	t.Helper()
	return startCommand(t, binary.Command(t, args...))
}

// startCommand is like start for a prepared command.
func startCommand(t *testing.T, cmd *exec.Cmd) *cmdtest.Process {
	t.Helper()
	r := cmdtest.Start(t, cmd)
	skipHeading(t, r)

	pids := children(t, r.Cmd.Process.Pid)
	r.Ranks = make([]int, len(pids))
	for _, pid := range pids {
		l, _, err := launcher.OfProcess(pid)
		require.NoError(t, err)
		r.Ranks[l.Rank] = pid
	}
	return r
}

// skipHeading consumes output through the next table heading.
func skipHeading(t *testing.T, r *cmdtest.Process) {
	t.Helper()
	r.AwaitLine(t, "(elements)")
}

// children returns the PIDs of parent's children.
func children(t *testing.T, parent int) []int {
	t.Helper()
	stats, err := filepath.Glob("/proc/[0-9]*/stat")
	require.NoError(t, err)

	var pids []int
	for _, path := range stats {
		text, err := os.ReadFile(path)
		if err != nil {
			continue // the process has exited
		}

		// The format is "PID (NAME) STATE PPID ...", and NAME may contain spaces and parentheses.
		afterName := text[bytes.LastIndexByte(text, ')')+1:]
		ppid := strings.Fields(string(afterName))[1]
		if ppid == strconv.Itoa(parent) {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(path)))
			pids = append(pids, pid)
		}
	}
	return pids
}

// killedBySignal is the exit status that Wait returns for a process that a signal has killed.
const killedBySignal = -1

func TestKilledRank(t *testing.T) {
	for victim := range 3 {
		report := filepath.Join(t.TempDir(), "r.json")
		r := start(t, append(longRun, "-J", report)...)
		require.Len(t, r.Ranks, 3)

		require.NoError(t, syscall.Kill(r.Ranks[victim], syscall.SIGKILL))
		status := r.Wait(t, 15*time.Second)
		assert.Equal(t, cli.Failed, status, "victim %d", victim)

		text := r.Stderr.String()
		want := fmt.Sprintf("arbench: rank %d (pid %d) was killed by signal 9 (killed)", victim, r.Ranks[victim])
		if !strings.HasPrefix(text, want) || strings.Count(text, "\n") > 3 {
			t.Errorf("victim %d: want %q and at most two lines more:\n%s", victim, want, text)
		}
		if victim != 0 { // rank 0 writes the report
			assert.Len(t, readJSON(t, report).Errors, 1, "victim %d", victim)
		}
	}
}

// TestParentDeathSignal checks that the kernel kills a rank whose parent is killed.
func TestParentDeathSignal(t *testing.T) {
	parent := exec.Command(os.Args[0])
	parent.Env = append(os.Environ(), sleeperVariable+"=1")
	stdout, err := parent.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, parent.Start())

	// The parent prints a line when it has started its child.
	_, err = bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
	pids := children(t, parent.Process.Pid)

	require.NoError(t, parent.Process.Kill())
	require.Len(t, pids, 1)
	_ = parent.Wait()
	cmdtest.CheckExited(t, pids)
}

func TestKilledArbench(t *testing.T) {
	r := start(t, longRun...)
	require.NoError(t, r.Cmd.Process.Kill())
	status := r.Wait(t, 5*time.Second)
	assert.Equal(t, killedBySignal, status)
}

func TestInterrupt(t *testing.T) {
	testenv.Long(t)
	cases := []struct {
		signal syscall.Signal
		status int
	}{
		{syscall.SIGINT, killedBySignal}, // so that an enclosing shell loop stops
		{syscall.SIGTERM, cli.Failed},
	}
	for _, transport := range []string{"tcp", "inproc"} {
		for _, c := range cases {
			r := start(t, append(longRun, "-t", transport)...)
			require.NoError(t, r.Cmd.Process.Signal(c.signal))

			status := r.Wait(t, 5*time.Second)
			assert.Equal(t, c.status, status, "%s %v", transport, c.signal)
			assert.Equal(t, "arbench: interrupted\n", r.Stderr.String(), "%s %v", transport, c.signal)
		}
	}
}

// TestUntilInterrupt checks that SIGINT ends an unbounded run (-N 0) successfully.
func TestUntilInterrupt(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for _, transport := range []string{"shm", "tcp", "inproc"} {
		report := filepath.Join(t.TempDir(), "r.json")
		r := start(t, "-np", "2", "-b", "1K", "-e", "4K", "-N", "0", "-t", transport, "-J", report)
		skipHeading(t, r) // of the second cycle

		require.NoError(t, r.Cmd.Process.Signal(syscall.SIGINT))
		rest := r.ReadRest()
		status := r.Wait(t, 10*time.Second)

		assert.Equal(t, cli.OK, status, transport)
		assert.Empty(t, r.Stderr.String(), transport)
		assert.Contains(t, rest, "# Avg bus bandwidth", transport)
		assert.Len(t, readJSON(t, report).Results, 2, "%s: want the rows of the last completed cycle", transport)
	}
}

// TestStalledRank checks that a rank suspended with SIGSTOP causes a timeout and is reported.
func TestStalledRank(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	timeout := cmdtest.Timeout(time.Second)
	cmd := binary.Command(t, append(longRun, "--timeout", timeout.String())...)
	cmd.Env = append(cmd.Env, "RINGO_PEER_TIMEOUT="+(timeout+9*time.Second).String()) // must not expire first
	r := startCommand(t, cmd)
	require.NoError(t, syscall.Kill(r.Ranks[1], syscall.SIGSTOP))

	status := r.Wait(t, 30*time.Second)
	assert.Equal(t, cli.Failed, status)
	assert.Contains(t, r.Stderr.String(), "timed out")
	assert.Contains(t, r.Stderr.String(), "rank 1 (pid")
}
