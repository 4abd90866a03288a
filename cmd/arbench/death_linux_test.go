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
	"github.com/ringo-ccl/ringo/internal/testenv"
)

// longRun is a run that does not end by itself while a test looks on.
var longRun = []string{"-np", "3", "-b", "1M", "-e", "1M", "-n", "1000000", "-w", "1", "-c", "0"}

// running is an arbench that is measuring.
type running struct {
	cmd    *exec.Cmd
	ranks  []int // process numbers by rank; none for goroutines
	stderr *bytes.Buffer
	stdout *bufio.Scanner
}

// start returns when the table's header is there, so all ranks have joined.
func start(t *testing.T, args ...string) *running {
	t.Helper()
	r := begin(t, command(t, args...))
	r.heading(t)
	r.ranks = children(t, r.cmd.Process.Pid)
	return r
}

// begin starts cmd, which is an arbench.
func begin(t *testing.T, cmd *exec.Cmd) *running {
	t.Helper()
	r := &running{cmd: cmd, stderr: &bytes.Buffer{}}
	r.cmd.Stderr = r.stderr
	r.cmd.WaitDelay = 10 * time.Second
	stdout, err := r.cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, r.cmd.Start())
	r.stdout = bufio.NewScanner(stdout)
	return r
}

// heading reads on behind the next heading of the table.
func (r *running) heading(t *testing.T) {
	t.Helper()
	r.line(t, "(elements)")
}

// line reads on behind the next line with text, and returns it.
func (r *running) line(t *testing.T, text string) string {
	t.Helper()
	for r.stdout.Scan() {
		if strings.Contains(r.stdout.Text(), text) {
			return r.stdout.Text()
		}
	}
	t.Fatalf("no more lines with %q: %s", text, r.stderr)
	return ""
}

// rest reads what is printed until the end.
func (r *running) rest() string {
	var text strings.Builder
	for r.stdout.Scan() {
		text.WriteString(r.stdout.Text() + "\n")
	}
	return text.String()
}

// children lists the processes that parent started, in the order of their start.
func children(t *testing.T, parent int) (pids []int) {
	t.Helper()
	stats, err := filepath.Glob("/proc/[0-9]*/stat")
	require.NoError(t, err)
	for _, path := range stats {
		text, err := os.ReadFile(path)
		if err != nil {
			continue // it has ended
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

// wait waits for arbench and returns its status; it fails the test if that takes
// longer than most or leaves a rank behind.
func (r *running) wait(t *testing.T, limit time.Duration) int {
	t.Helper()
	begin := time.Now()
	r.rest()
	_ = r.cmd.Wait() // the state says more
	if took := time.Since(begin); took > limit {
		t.Errorf("arbench took %v to end", took)
	}
	r.checkRanksExited(t)
	return r.cmd.ProcessState.ExitCode()
}

func (r *running) checkRanksExited(t *testing.T) {
	t.Helper()
	//nolint:forbidigo // there is no event for the exit of an orphaned process
	for deadline := time.Now().Add(5 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		left := slices.DeleteFunc(slices.Clone(r.ranks), func(pid int) bool { return !alive(pid) })
		if len(left) == 0 {
			return
		}
		if time.Now().After(deadline) {
			t.Errorf("processes %v are left behind", left)
			return
		}
	}
}

// alive reports whether pid runs; what only waits for its parent to notice its
// end does not.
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
			t.Errorf("status %d", status)
		}
		text := r.stderr.String()
		want := fmt.Sprintf("arbench: rank %d (pid %d) was killed by signal 9 (killed)", victim, r.ranks[victim])
		if !strings.HasPrefix(text, want) || strings.Count(text, "\n") > 3 {
			t.Errorf("victim %d: want %q and at most two lines more:\n%s", victim, want, text)
		}
		if victim != 0 && len(readJSON(t, report).Errors) != 1 {
			t.Errorf("victim %d: the JSON document does not tell", victim)
		}
	}
}

// TestParentDeathSignal kills a process whose child would not notice by itself.
func TestParentDeathSignal(t *testing.T) {
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), sleeperVariable+"=1")
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	_, err = bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
	r := &running{ranks: children(t, cmd.Process.Pid)}
	if err := cmd.Process.Kill(); err != nil || len(r.ranks) != 1 {
		t.Fatalf("%v, children %v", err, r.ranks)
	}
	_ = cmd.Wait()
	r.checkRanksExited(t)
}

func TestKilledArbench(t *testing.T) {
	r := start(t, longRun...)
	require.NoError(t, r.cmd.Process.Kill())
	if status := r.wait(t, 5*time.Second); status != -1 {
		t.Errorf("status %d", status)
	}
}

func TestInterrupt(t *testing.T) {
	for _, transport := range []string{"tcp", "inproc"} {
		for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM} {
			r := start(t, append(longRun, "-t", transport)...)
			require.NoError(t, r.cmd.Process.Signal(signal))
			want := cli.Failed
			if signal == syscall.SIGINT {
				want = -1 // by the signal itself, so that a shell ends the loop it is in
			}
			if status := r.wait(t, 5*time.Second); status != want || r.stderr.String() != "arbench: interrupted\n" {
				t.Errorf("%s %v: status %d, %s", transport, signal, status, r.stderr)
			}
		}
	}
}

// TestUntilInterrupt measures until a signal, which is then the way it ends well.
func TestUntilInterrupt(t *testing.T) {
	t.Parallel()
	for _, transport := range []string{"shm", "tcp", "inproc"} {
		report := filepath.Join(t.TempDir(), "r.json")
		r := start(t, "-np", "2", "-b", "1K", "-e", "4K", "-N", "0", "-t", transport, "-J", report)
		r.heading(t) // of the second cycle
		require.NoError(t, r.cmd.Process.Signal(syscall.SIGINT))
		rest := r.rest()
		if status := r.wait(t, 10*time.Second); status != cli.OK || r.stderr.String() != "" || !strings.Contains(rest, "# Avg bus bandwidth") {
			t.Errorf("%s: status %d, %s\n%s", transport, status, r.stderr, rest)
		}
		if results := readJSON(t, report).Results; len(results) != 2 {
			t.Errorf("%s: the document has %d rows; want those of the last whole cycle", transport, len(results))
		}
	}
}

// TestStalledRank stops a rank, which then neither works nor dies.
func TestStalledRank(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	r := start(t, append(longRun, "--timeout", "1s")...)
	require.NoError(t, syscall.Kill(r.ranks[1], syscall.SIGSTOP))
	if status := r.wait(t, 30*time.Second); status != cli.Failed {
		t.Errorf("status %d", status)
	}
	if text := r.stderr.String(); !strings.Contains(text, "timed out") || !strings.Contains(text, "rank 1 (pid") {
		t.Errorf("said:\n%s", text)
	}
}
