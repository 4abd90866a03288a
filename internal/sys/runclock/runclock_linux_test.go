package runclock

import (
	"context"
	"io"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWithTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		ctx, cancel := WithTimeout(t.Context(), time.Hour, io.EOF)
		defer cancel()
		<-ctx.Done()
		require.Equal(t, time.Hour, time.Since(start))
		require.Equal(t, io.EOF, context.Cause(ctx))
	})
}

const (
	childVariable = "RUNCLOCK_TEST_CHILD"
	childTimeout  = 400 * time.Millisecond
)

// TestSuspensionDoesNotCount runs itself in a child process, which it keeps stopped for the whole
// length of the child's timeout.
func TestSuspensionDoesNotCount(t *testing.T) {
	if os.Getenv(childVariable) != "" {
		stopDuringTimeout(t)
		return
	}

	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), childVariable+"=1")
	require.NoError(t, cmd.Start())
	_, err := syscall.Wait4(cmd.Process.Pid, nil, syscall.WUNTRACED, nil) // until it has stopped
	require.NoError(t, err)

	time.Sleep(childTimeout) //nolint:forbidigo // the suspension under test
	require.NoError(t, cmd.Process.Signal(syscall.SIGCONT))
	require.NoError(t, cmd.Wait(), "the timeout expired early")
}

// stopDuringTimeout is the child's part of TestSuspensionDoesNotCount.
func stopDuringTimeout(t *testing.T) {
	start := time.Now()
	ctx, cancel := WithTimeout(t.Context(), childTimeout, io.EOF)
	defer cancel()
	time.Sleep(time.Millisecond) //nolint:forbidigo // lets the timer start
	require.NoError(t, syscall.Kill(os.Getpid(), syscall.SIGSTOP))

	// The suspension consumes one step, so seven eighths of the timeout should follow it.
	<-ctx.Done()
	require.Greater(t, time.Since(start), childTimeout*3/2)
}
