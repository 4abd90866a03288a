package cmdtest

import (
	"bufio"
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// Process is a running command.
type Process struct {
	Cmd    *exec.Cmd
	Ranks  []int         // PIDs, set by the test, of the processes that must exit with the command
	Stderr *bytes.Buffer // complete after Wait

	stdout *bufio.Scanner
}

// Start starts cmd and captures its output.
func Start(t *testing.T, cmd *exec.Cmd) *Process {
	t.Helper()
	stderr := &bytes.Buffer{}
	cmd.Stderr = stderr
	cmd.WaitDelay = testenv.TimeLimit(10 * time.Second)
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)

	require.NoError(t, cmd.Start())
	return &Process{Cmd: cmd, Stderr: stderr, stdout: bufio.NewScanner(stdout)}
}

// AwaitLine returns the next line of standard output that contains text.
func (p *Process) AwaitLine(t *testing.T, text string) string {
	t.Helper()
	for p.stdout.Scan() {
		if line := p.stdout.Text(); strings.Contains(line, text) {
			return line
		}
	}
	t.Fatalf("no more lines with %q: %s", text, p.Stderr)
	return ""
}

// ReadRest returns the remaining standard output.
func (p *Process) ReadRest() string {
	var text strings.Builder
	for p.stdout.Scan() {
		text.WriteString(p.stdout.Text() + "\n")
	}
	return text.String()
}

// Wait returns the exit status. It fails the test if the command takes longer than limit to exit or
// leaves a rank running. The limit is subject to [testenv.TimeLimit].
func (p *Process) Wait(t *testing.T, limit time.Duration) int {
	t.Helper()
	begin := time.Now()
	p.ReadRest()
	_ = p.Cmd.Wait() // the status is read from ProcessState
	if took := time.Since(begin); took > testenv.TimeLimit(limit) {
		t.Errorf("%v took %v to exit", p.Cmd, took)
	}

	CheckExited(t, p.Ranks)
	return p.Cmd.ProcessState.ExitCode()
}

// CheckExited fails the test unless the given processes exit soon. It polls, because there is no event
// for the exit of an orphaned process.
func CheckExited(t *testing.T, pids []int) {
	t.Helper()
	deadline := time.Now().Add(testenv.TimeLimit(5 * time.Second))
	running := slices.Clone(pids)
	for {
		running = slices.DeleteFunc(running, exited)
		if len(running) == 0 {
			return
		}
		if time.Now().After(deadline) {
			t.Errorf("processes %v are still running", running)
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// exited reports whether pid is gone or a zombie.
func exited(pid int) bool {
	state, exists := State(pid)
	return !exists || state == "Z"
}

// State returns the letter with which /proc describes the state of a process, such as R for running.
func State(pid int) (state string, exists bool) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return "", false
	}
	// The format is "PID (NAME) STATE ...", and the name may contain parentheses.
	nameEnd := bytes.LastIndexByte(stat, ')')
	return string(stat[nameEnd+2]), true
}
