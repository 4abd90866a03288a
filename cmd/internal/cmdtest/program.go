// Package cmdtest runs the commands of this module as processes for their tests, and checks the
// behavior that they share.
package cmdtest

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// Program is the path of a command's executable.
type Program string

// name returns the name by which users call p.
func (p Program) name() string { return filepath.Base(string(p)) }

// Command returns a command that runs p in an empty directory, without any launcher's variables. It
// is killed after [testenv.HangTimeout] or at the end of the test.
func (p Program) Command(t *testing.T, args ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(context.Background(), testenv.HangTimeout)
	t.Cleanup(cancel)

	cmd := exec.CommandContext(ctx, string(p), args...)
	cmd.Dir = t.TempDir()
	for _, name := range []string{"PATH", "TMPDIR"} {
		cmd.Env = append(cmd.Env, name+"="+os.Getenv(name))
	}
	cmd.Env = append(cmd.Env, "HOME="+home(t))
	return cmd
}

// Timeout returns the value for a timeout that a test waits out, but that healthy processes must not miss.
// It is short if [testenv.Timed], and otherwise the default peer timeout, on which every job relies.
func Timeout(short time.Duration) time.Duration {
	if testenv.Timed() {
		return short
	}
	return 10 * time.Second
}

// homes maps each running test to its home directory.
var homes sync.Map

// home returns a temporary home directory. The commands of one test share it, and thus the user key.
func home(t *testing.T) string {
	dir, loaded := homes.LoadOrStore(t, t.TempDir())
	if !loaded {
		t.Cleanup(func() { homes.Delete(t) })
	}
	return dir.(string)
}

// Run runs p to completion.
func (p Program) Run(t *testing.T, args ...string) Result {
	t.Helper()
	return Run(t, p.Command(t, args...))
}

// Result holds the exit status and output of a finished command.
type Result struct {
	Status int // -1 if it was killed by a signal
	Stdout string
	Stderr string
}

// Run runs cmd to completion.
func Run(t *testing.T, cmd *exec.Cmd) Result {
	t.Helper()
	var stdout, stderr bytes.Buffer
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr

	_ = cmd.Run() // the status is read from ProcessState
	if cmd.ProcessState == nil {
		t.Fatalf("%v did not start", cmd)
	}
	return Result{Status: cmd.ProcessState.ExitCode(), Stdout: stdout.String(), Stderr: stderr.String()}
}
