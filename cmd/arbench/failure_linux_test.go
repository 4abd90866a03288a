package main

import (
	"bufio"
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// longRun holds the arguments of a run that outlasts any test.
var longRun = []string{"-np", "3", "-b", "1M", "-e", "1M", "-n", "1000000", "-w", "1", "-c", "0"}

// start starts arbench and waits for the table header, which implies that all ranks have joined.
func start(t *testing.T, args ...string) *cmdtest.Process {
	t.Helper()
	r := cmdtest.Start(t, binary.Command(t, args...))
	skipHeading(t, r)
	r.Ranks = children(t, r.Cmd.Process.Pid)
	return r
}

// skipHeading consumes output through the next table heading.
func skipHeading(t *testing.T, r *cmdtest.Process) {
	t.Helper()
	r.AwaitLine(t, "(elements)")
}

// children returns the PIDs of parent's children in ascending order.
func children(t *testing.T, parent int) (pids []int) {
	t.Helper()
	stats, err := filepath.Glob("/proc/[0-9]*/stat")
	require.NoError(t, err)
	for _, path := range stats {
		text, err := os.ReadFile(path)
		if err != nil {
			continue // the process has exited
		}
		after := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
		if after[1] == strconv.Itoa(parent) {
			pid, _ := strconv.Atoi(strings.Split(path, "/")[2])
			pids = append(pids, pid)
		}
	}
	slices.Sort(pids)
	return pids
}

func TestKilledRank(t *testing.T) {
	for victim := range 3 {
		report := filepath.Join(t.TempDir(), "r.json")
		r := start(t, append(longRun, "-J", report)...)
		require.Len(t, r.Ranks, 3)
		require.NoError(t, syscall.Kill(r.Ranks[victim], syscall.SIGKILL))
		if status := r.Wait(t, 15*time.Second); status != cli.Failed {
			t.Errorf("exit status is %d, want %d", status, cli.Failed)
		}
		text := r.Stderr.String()
		want := fmt.Sprintf("arbench: rank %d (pid %d) was killed by signal 9 (killed)", victim, r.Ranks[victim])
		if !strings.HasPrefix(text, want) || strings.Count(text, "\n") > 3 {
			t.Errorf("victim %d: want %q and at most two lines more:\n%s", victim, want, text)
		}
		if victim != 0 && len(readJSON(t, report).Errors) != 1 {
			t.Errorf("victim %d: want exactly one error in the JSON report", victim)
		}
	}
}

// TestParentDeathSignal checks that the kernel kills a rank whose parent is killed.
func TestParentDeathSignal(t *testing.T) {
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), sleeperVariable+"=1")
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	_, err = bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
	pids := children(t, cmd.Process.Pid)
	if err := cmd.Process.Kill(); err != nil || len(pids) != 1 {
		t.Fatalf("kill: %v; children are %v, want one", err, pids)
	}
	_ = cmd.Wait()
	cmdtest.CheckExited(t, pids)
}

func TestKilledArbench(t *testing.T) {
	r := start(t, longRun...)
	require.NoError(t, r.Cmd.Process.Kill())
	if status := r.Wait(t, 5*time.Second); status != -1 {
		t.Errorf("exit status is %d, want -1 (killed)", status)
	}
}

func TestInterrupt(t *testing.T) {
	for _, transport := range []string{"tcp", "inproc"} {
		for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM} {
			r := start(t, append(longRun, "-t", transport)...)
			require.NoError(t, r.Cmd.Process.Signal(signal))
			want := cli.Failed
			if signal == syscall.SIGINT {
				want = -1 // killed by the signal, so that an enclosing shell loop stops
			}
			if status := r.Wait(t, 5*time.Second); status != want || r.Stderr.String() != "arbench: interrupted\n" {
				t.Errorf("%s %v: status %d, %s", transport, signal, status, r.Stderr)
			}
		}
	}
}

// TestUntilInterrupt checks that SIGINT ends an unbounded run (-N 0) successfully.
func TestUntilInterrupt(t *testing.T) {
	t.Parallel()
	for _, transport := range []string{"shm", "tcp", "inproc"} {
		report := filepath.Join(t.TempDir(), "r.json")
		r := start(t, "-np", "2", "-b", "1K", "-e", "4K", "-N", "0", "-t", transport, "-J", report)
		skipHeading(t, r) // of the second cycle
		require.NoError(t, r.Cmd.Process.Signal(syscall.SIGINT))
		rest := r.ReadRest()
		if status := r.Wait(t, 10*time.Second); status != cli.OK || r.Stderr.String() != "" ||
			!strings.Contains(rest, "# Avg bus bandwidth") {
			t.Errorf("%s: status %d, %s\n%s", transport, status, r.Stderr, rest)
		}
		if results := readJSON(t, report).Results; len(results) != 2 {
			t.Errorf("%s: report has %d rows, want the 2 of the last completed cycle", transport, len(results))
		}
	}
}

// TestStalledRank checks that a rank suspended with SIGSTOP causes a timeout and is reported.
func TestStalledRank(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	r := start(t, append(longRun, "--timeout", "1s")...)
	require.NoError(t, syscall.Kill(r.Ranks[1], syscall.SIGSTOP))
	if status := r.Wait(t, 30*time.Second); status != cli.Failed {
		t.Errorf("exit status is %d, want %d", status, cli.Failed)
	}
	if text := r.Stderr.String(); !strings.Contains(text, "timed out") || !strings.Contains(text, "rank 1 (pid") {
		t.Errorf("want a timeout that names rank 1, got:\n%s", text)
	}
}
