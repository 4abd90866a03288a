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
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// longRun holds the arguments of a run that outlasts any test.
var longRun = []string{"-np", "3", "-b", "1M", "-e", "1M", "-n", "1000000", "-w", "1", "-c", "0"}

// arbenchProcess is a running arbench process.
type arbenchProcess struct {
	cmd    *exec.Cmd
	ranks  []int // PIDs by rank; empty with -t inproc
	stderr *bytes.Buffer
	stdout *bufio.Scanner
}

// start starts arbench and waits for the table header, which implies that all ranks have joined.
func start(t *testing.T, args ...string) *arbenchProcess {
	t.Helper()
	r := startCommand(t, command(t, args...))
	r.skipHeading(t)
	r.ranks = children(t, r.cmd.Process.Pid)
	return r
}

// startCommand starts cmd and captures its output.
func startCommand(t *testing.T, cmd *exec.Cmd) *arbenchProcess {
	t.Helper()
	r := &arbenchProcess{cmd: cmd, stderr: &bytes.Buffer{}}
	r.cmd.Stderr = r.stderr
	r.cmd.WaitDelay = 10 * time.Second
	stdout, err := r.cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, r.cmd.Start())
	r.stdout = bufio.NewScanner(stdout)
	return r
}

// skipHeading consumes output through the next table heading.
func (r *arbenchProcess) skipHeading(t *testing.T) {
	t.Helper()
	r.awaitLine(t, "(elements)")
}

// awaitLine returns the next output line that contains text.
func (r *arbenchProcess) awaitLine(t *testing.T, text string) string {
	t.Helper()
	for r.stdout.Scan() {
		if strings.Contains(r.stdout.Text(), text) {
			return r.stdout.Text()
		}
	}
	t.Fatalf("no more lines with %q: %s", text, r.stderr)
	return ""
}

// readRest returns the remaining output.
func (r *arbenchProcess) readRest() string {
	var text strings.Builder
	for r.stdout.Scan() {
		text.WriteString(r.stdout.Text() + "\n")
	}
	return text.String()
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

// wait returns arbench's exit status. It fails the test if arbench takes longer than limit to exit
// or leaves a rank running.
func (r *arbenchProcess) wait(t *testing.T, limit time.Duration) int {
	t.Helper()
	begin := time.Now()
	r.readRest()
	_ = r.cmd.Wait() // the status is read from ProcessState
	if took := time.Since(begin); took > limit {
		t.Errorf("arbench took %v to exit", took)
	}
	r.checkRanksExited(t)
	return r.cmd.ProcessState.ExitCode()
}

func (r *arbenchProcess) checkRanksExited(t *testing.T) {
	t.Helper()
	//nolint:forbidigo // there is no event for the exit of an orphaned process
	for deadline := time.Now().Add(5 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		left := slices.DeleteFunc(slices.Clone(r.ranks), func(pid int) bool { return !alive(pid) })
		if len(left) == 0 {
			return
		}
		if time.Now().After(deadline) {
			t.Errorf("processes %v are still running", left)
			return
		}
	}
}

// alive reports whether pid exists and is not a zombie.
func alive(pid int) bool {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err == nil && text[bytes.LastIndexByte(text, ')')+2] != 'Z'
}

func TestKilledRank(t *testing.T) {
	for victim := range 3 {
		report := filepath.Join(t.TempDir(), "r.json")
		r := start(t, append(longRun, "-J", report)...)
		require.Len(t, r.ranks, 3)
		require.NoError(t, syscall.Kill(r.ranks[victim], syscall.SIGKILL))
		if status := r.wait(t, 15*time.Second); status != cli.Failed {
			t.Errorf("exit status is %d, want %d", status, cli.Failed)
		}
		text := r.stderr.String()
		want := fmt.Sprintf("arbench: rank %d (pid %d) was killed by signal 9 (killed)", victim, r.ranks[victim])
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
	r := &arbenchProcess{ranks: children(t, cmd.Process.Pid)}
	if err := cmd.Process.Kill(); err != nil || len(r.ranks) != 1 {
		t.Fatalf("kill: %v; children are %v, want one", err, r.ranks)
	}
	_ = cmd.Wait()
	r.checkRanksExited(t)
}

func TestKilledArbench(t *testing.T) {
	r := start(t, longRun...)
	require.NoError(t, r.cmd.Process.Kill())
	if status := r.wait(t, 5*time.Second); status != -1 {
		t.Errorf("exit status is %d, want -1 (killed)", status)
	}
}

func TestInterrupt(t *testing.T) {
	for _, transport := range []string{"tcp", "inproc"} {
		for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM} {
			r := start(t, append(longRun, "-t", transport)...)
			require.NoError(t, r.cmd.Process.Signal(signal))
			want := cli.Failed
			if signal == syscall.SIGINT {
				want = -1 // killed by the signal, so that an enclosing shell loop stops
			}
			if status := r.wait(t, 5*time.Second); status != want || r.stderr.String() != "arbench: interrupted\n" {
				t.Errorf("%s %v: status %d, %s", transport, signal, status, r.stderr)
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
		r.skipHeading(t) // of the second cycle
		require.NoError(t, r.cmd.Process.Signal(syscall.SIGINT))
		rest := r.readRest()
		if status := r.wait(t, 10*time.Second); status != cli.OK || r.stderr.String() != "" ||
			!strings.Contains(rest, "# Avg bus bandwidth") {
			t.Errorf("%s: status %d, %s\n%s", transport, status, r.stderr, rest)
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
	require.NoError(t, syscall.Kill(r.ranks[1], syscall.SIGSTOP))
	if status := r.wait(t, 30*time.Second); status != cli.Failed {
		t.Errorf("exit status is %d, want %d", status, cli.Failed)
	}
	if text := r.stderr.String(); !strings.Contains(text, "timed out") || !strings.Contains(text, "rank 1 (pid") {
		t.Errorf("want a timeout that names rank 1, got:\n%s", text)
	}
}
