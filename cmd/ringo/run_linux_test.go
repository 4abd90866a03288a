package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/internal/test/seccomp"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// exitKilled is the status of ringo run if SIGKILL ended the rank that determines it.
const exitKilled = 128 + int(syscall.SIGKILL)

// execute returns a "ringo run" command whose ranks run scenario.
func execute(t *testing.T, scenario string, flags ...string) *exec.Cmd {
	program := []string{os.Args[0], "-np", "3"} // ringo must leave this flag to the program
	cmd := binary.Command(t, slices.Concat([]string{"run"}, flags, program)...)
	cmd.Env = append(cmd.Env, scenarioVariable+"="+scenario)
	return cmd
}

// TestRun checks that the ranks can join a group and that their output is labeled.
func TestRun(t *testing.T) {
	r := cmdtest.Run(t, execute(t, "sum", "-np", "3"))
	assert.Zero(t, r.Status, r.Stderr)

	// The race detector prints this message in a sandbox that denies readlink.
	const raceWarning = "WARNING: reading executable name failed"
	assert.NotContains(t, strings.ReplaceAll(r.Stderr, raceWarning, ""), "WARN")

	for rank := range 3 {
		assert.Contains(t, r.Stdout, fmt.Sprintf("[rank %d] the sum is 6\n", rank))
		assert.Contains(t, r.Stdout, fmt.Sprintf("[rank %d] torchrun's: %d 3 %d 127.0.0.1\n", rank, rank, rank))
	}

	r = cmdtest.Run(t, execute(t, "sum", "-np", "1", "--label=false"))
	assert.True(t, strings.HasPrefix(r.Stdout, "the sum is 1\n"), r.Stdout)
}

// TestRunInSandbox checks that a job needs none of the system calls that a sandbox is likely to refuse.
func TestRunInSandbox(t *testing.T) {
	var rules []seccomp.Rule
	for _, call := range []uint32{
		unix.SYS_IOCTL, unix.SYS_PRCTL, unix.SYS_READLINKAT, unix.SYS_PIDFD_OPEN, unix.SYS_MEMFD_CREATE,
		unix.SYS_MADVISE, unix.SYS_PROCESS_VM_READV, unix.SYS_SCHED_SETAFFINITY, unix.SYS_GETCPU,
	} {
		rules = append(rules, seccomp.Rule{Call: call, Errno: unix.ENOSYS})
	}
	seccomp.Run(t, rules, TestRun)
}

// TestRunFailure checks that the job exits with the status of the first failed rank.
func TestRunFailure(t *testing.T) {
	tests := []struct {
		scenario string
		status   int
		message  string
	}{
		{"fail", 7, "exited with status 7"},
		{"die", exitKilled, "was killed by signal 9 (killed)"},
	}
	for _, test := range tests {
		r := cmdtest.Run(t, execute(t, test.scenario, "-np", "3", "--grace", "100ms"))
		assert.Equal(t, test.status, r.Status)
		assert.Regexp(t, `^ringo: rank 1 \(pid \d+\) `+regexp.QuoteMeta(test.message)+
			` after \S+; waiting 100ms for the other ranks to exit\n`, r.Stderr)
		assert.Contains(t, r.Stderr, "; last output:\n  something is wrong\n")
		assert.Equal(t, 2, strings.Count(r.Stdout, "got terminated"), r.Stdout)
	}
}

func TestRunUsageErrors(t *testing.T) {
	testenv.Long(t)
	file := filepath.Join(t.TempDir(), "text")
	require.NoError(t, os.WriteFile(file, nil, 0o644))

	statuses := map[string]int{
		"":                        cli.Usage,
		"-np 0 x":                 cli.Usage,
		"--max-np 3 x":            cli.Usage, // below the default of -np
		"--restarts -1 x":         cli.Usage,
		"--spares -1 x":           cli.Usage,
		"--spares 1 --max-np 9 x": cli.Usage,
		"nosuchprogram":           127, // as in a shell
		file:                      126,
	}
	for line, want := range statuses {
		r := ringo(t, append([]string{"run"}, strings.Fields(line)...)...)
		assert.Equal(t, want, r.Status, line)
		assert.Equal(t, 1, strings.Count(r.Stderr, "\n"), r.Stderr)
	}
}

func TestRunSuggestsProgram(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "train"), nil, 0o700))

	for name, advice := range map[string]string{"train": "pass ./train", "main.go": "go build"} {
		cmd := binary.Command(t, "run", name)
		cmd.Dir = dir
		assert.Contains(t, cmdtest.Run(t, cmd).Stderr, advice)
	}
}

// TestRunRestarts checks that a failed rank is restarted while the others keep running.
func TestRunRestarts(t *testing.T) {
	r := cmdtest.Run(t, execute(t, "recover", "-np", "2", "--restarts", "1"))
	assert.Zero(t, r.Status)
	assert.Contains(t, r.Stderr, "exited with status 3")
	assert.Contains(t, r.Stderr, "restarting (1 of 1)")
}

// The program deletes itself, so its restart fails.
func TestRunReportsFailedRestart(t *testing.T) {
	script := filepath.Join(t.TempDir(), "once")
	require.NoError(t, os.WriteFile(script, []byte("#!/bin/sh\nrm $0\nexit 3\n"), 0o700))

	r := cmdtest.Run(t, binary.Command(t, "run", "-np", "1", "--restarts", "1", script))
	assert.Equal(t, 3, r.Status)
	assert.Regexp(t, "cannot restart rank 0: .*no such file", r.Stderr)
}

// TestRunTraining kills each rank, including rank 0, at a random step. The others must recover
// and admit its replacement.
func TestRunTraining(t *testing.T) {
	rnd := testenv.Rand(t)
	runs := 25
	if testing.Short() {
		runs = 1
	}

	for i := range runs {
		victim := i % 4
		cmd := execute(t, "train", "-np", "4", "--restarts", "1")
		cmd.Env = append(cmd.Env, fmt.Sprintf("RINGO_TEST_VICTIM=%d %d", victim, rnd.IntN(200)))
		r := cmdtest.Run(t, cmd)
		assert.Zero(t, r.Status, "run %d, rank %d killed: %s", i, victim, r.Stderr)
		assert.Equal(t, 4, strings.Count(r.Stdout, "trained on 4"), "run %d, rank %d killed: %s%s", i, victim, r.Stdout, r.Stderr)
	}
}

// ready launches two ranks, waits until both are ready and records the PIDs they print.
func ready(t *testing.T, scenario string, flags ...string) *cmdtest.Process {
	t.Helper()
	return awaitReady(t, execute(t, scenario, append([]string{"-np", "2"}, flags...)...))
}

// awaitReady is like ready for a command that launches two ranks.
func awaitReady(t *testing.T, cmd *exec.Cmd) *cmdtest.Process {
	t.Helper()
	r := cmdtest.Start(t, cmd)

	for range 2 {
		line := r.AwaitLine(t, "ready")
		_, pids, _ := strings.Cut(line, "ready ")
		for _, text := range strings.Fields(pids) {
			pid, err := strconv.Atoi(text)
			require.NoError(t, err)
			r.Ranks = append(r.Ranks, pid)
		}
	}
	return r
}

// TestRunSignals checks that signals are forwarded and that ranks can then exit cleanly.
func TestRunSignals(t *testing.T) {
	names := map[syscall.Signal]string{
		syscall.SIGINT:  "interrupt",
		syscall.SIGTERM: "terminated",
		syscall.SIGHUP:  "hangup",
	}
	for s, name := range names {
		r := ready(t, "graceful")
		require.NoError(t, r.Cmd.Process.Signal(s))
		assert.Equal(t, 2, strings.Count(r.ReadRest(), "got "+name))
		assert.Zero(t, r.Wait(t, 5*time.Second))
		want := fmt.Sprintf("ringo: sent signal %d (%s) to ranks 0, 1: the launcher has received that signal\n", int(s), name)
		assert.Equal(t, want, r.Stderr.String())
	}
}

// TestRunSecondSignal checks that a second signal kills ranks that ignore signals, and their
// children.
func TestRunSecondSignal(t *testing.T) {
	r := ready(t, "ignore-signals", "--grace", "1h")
	require.Len(t, r.Ranks, 4)                               // two ranks and their children
	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGINT)) // identical signals could be coalesced
	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGTERM))
	assert.Equal(t, exitKilled, r.Wait(t, 5*time.Second))
	assert.Contains(t, r.Stderr.String(), "(killed) to ranks 0, 1: the launcher has received a second signal")
}

// TestRunGrace checks that ranks are killed when the grace period expires.
func TestRunGrace(t *testing.T) {
	testenv.Long(t)
	r := ready(t, "ignore-signals", "--grace", "200ms")
	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGINT))
	assert.Equal(t, exitKilled, r.Wait(t, 5*time.Second))
	assert.Contains(t, r.Stderr.String(), "(killed) to ranks 0, 1: still running at the end of the grace period")
}

// TestRunKilled checks that killing ringo also kills the ranks and their children.
func TestRunKilled(t *testing.T) {
	r := ready(t, "ignore-signals")
	require.NoError(t, r.Cmd.Process.Kill())
	r.Wait(t, 5*time.Second) // fails the test if any of them is left
	assert.Contains(t, r.Stderr.String(), "the process that started them has died")
}

// TestRunStopped checks that the ranks are suspended and resumed together with ringo.
func TestRunStopped(t *testing.T) {
	testenv.Long(t)
	r := ready(t, "graceful")
	all := append(slices.Clone(r.Ranks), r.Cmd.Process.Pid)

	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGTSTP))
	awaitStates(t, all, "T") // stopped
	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGCONT))
	awaitStates(t, all, "SR") // sleeping or running

	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGTERM))
	assert.Zero(t, r.Wait(t, 5*time.Second))
}

// awaitStates waits until each process is in one of the given /proc states.
func awaitStates(t *testing.T, pids []int, states string) {
	t.Helper()
	require.Eventually(t, func() bool {
		for _, pid := range pids {
			state, exists := cmdtest.State(pid)
			if !exists || !strings.Contains(states, state) {
				return false
			}
		}
		return true
	}, testenv.TimeLimit(10*time.Second), time.Millisecond)
}

func TestRunAddsRanks(t *testing.T) {
	testenv.Long(t)
	r := ready(t, "grow", "--max-np", "4")
	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGTTIN))
	r.AwaitLine(t, "[rank 2] ready")
	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGTTIN))

	assert.Equal(t, 4, strings.Count(r.ReadRest(), "grew to 4"))
	assert.Zero(t, r.Wait(t, 5*time.Second))
	assert.Contains(t, r.Stderr.String(), "ringo: added rank 3\n")
	assert.NotContains(t, r.Stderr.String(), "WARN")
}

// TestRunRepeatedSignal sends SIGTERM twice, as timeout(1) does. The ranks keep their grace period.
func TestRunRepeatedSignal(t *testing.T) {
	testenv.NeedTimed(t) // the signals must arrive within a second
	r := ready(t, "checkpoint", "--grace", "1h")
	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGTERM))
	r.AwaitLine(t, "got terminated")
	require.NoError(t, r.Cmd.Process.Signal(syscall.SIGTERM))

	// The ranks exit with 0 only if they live to receive SIGUSR1.
	time.AfterFunc(100*time.Millisecond, func() { _ = r.Cmd.Process.Signal(syscall.SIGUSR1) })
	assert.Zero(t, r.Wait(t, 5*time.Second))
}

// TestRunSlowReader checks that ranks are restarted while nobody reads, and that no line is lost.
func TestRunSlowReader(t *testing.T) {
	// Each of the three processes prints 10,000 lines and then leaves a file.
	cmd := binary.Command(t, "run", "-np", "1", "--restarts", "2", "sh", "-c", "seq 10000; : >ran-$$; exit 1")
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())

	awaitFiles(filepath.Join(cmd.Dir, "ran-*"), 3)
	text, err := io.ReadAll(out)
	require.NoError(t, err)
	assert.Equal(t, 30000, bytes.Count(text, []byte("\n")))
	assert.EqualError(t, cmd.Wait(), "exit status 1")
}

func TestRunWriteError(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	require.NoError(t, err)
	defer full.Close()
	var stderr strings.Builder
	cmd := binary.Command(t, "run", "-np", "1", "echo")
	cmd.Stdout, cmd.Stderr = full, &stderr

	assert.EqualError(t, cmd.Run(), "exit status 1")
	assert.Contains(t, stderr.String(), "output is incomplete")
}

// replaceRank0 runs a job with the given variables whose rank 0 is killed and replaced.
func replaceRank0(t *testing.T, variables ...string) {
	cmd := execute(t, "train", "-np", "3", "--restarts", "1")
	cmd.Env = append(cmd.Env, variables...)
	cmd.Env = append(cmd.Env, "RINGO_TEST_VICTIM=0 5")
	r := cmdtest.Run(t, cmd)
	assert.Zero(t, r.Status, r.Stderr)
	assert.Equal(t, 3, strings.Count(r.Stdout, "trained on 3"), r.Stdout)
}

func TestStore(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	const token = "RINGO_TOKEN=secret-token-for-tests"
	cmd := binary.Command(t, "store", "--listen", "127.0.0.1:0")
	cmd.Env = append(cmd.Env, token)
	store := cmdtest.Start(t, cmd)
	address := strings.TrimSpace(store.AwaitLine(t, "RINGO_STORE=ringo://127.0.0.1:"))

	// A job can reuse the ID of one that has ended.
	for range 2 {
		replaceRank0(t, address, token, "RINGO_JOB=reused")
	}

	stranger := execute(t, "sum", "-np", "2")
	stranger.Env = append(stranger.Env, address, "RINGO_JOIN_TIMEOUT="+cmdtest.Timeout(500*time.Millisecond).String())
	assert.Contains(t, cmdtest.Run(t, stranger).Stdout, "different job token")

	require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
	assert.Zero(t, store.Wait(t, 5*time.Second))
}

// TestFallbacksAreLogged restricts the ranks with a shell command and expects the cause in the log.
func TestFallbacksAreLogged(t *testing.T) {
	testenv.Long(t)
	benchmark, err := testenv.Build(t.TempDir(), "../arbench") // serves as the ranks' program
	require.NoError(t, err)

	logByPrefix := map[string]string{
		"ulimit -f 0;":     "WARN.*shm is unavailable.*ulimit -f",
		"ulimit -f 100;":   "WARN.*cannot share memory.*ulimit -f",
		"ulimit -f 8000;":  "WARN.*private memory.*ulimit -f",
		"unshare --pid -f": "INFO.*cross-memory attach.*PID namespace",
	}
	for prefix, want := range logByPrefix {
		t.Run(prefix, func(t *testing.T) {
			testenv.Need(t, "namespaces", exec.Command("sh", "-c", prefix+" true").Run)
			r := ringo(t, "run", "-np", "2", "sh", "-c", prefix+` "$0" -b 8M -e 8M -n 1 -w 0`, benchmark)
			assert.Zero(t, r.Status)
			assert.Regexp(t, want, r.Stderr)
		})
	}
}
