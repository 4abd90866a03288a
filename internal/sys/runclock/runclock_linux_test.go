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

func TestSuspensionDoesNotCount(t *testing.T) {
	const timeout = 400 * time.Millisecond
	if os.Getenv("RUNCLOCK_TEST_CHILD") != "" {
		start := time.Now()
		ctx, cancel := WithTimeout(t.Context(), timeout, io.EOF)
		defer cancel()
		time.Sleep(time.Millisecond) //nolint:forbidigo // lets the timer start
		require.NoError(t, syscall.Kill(os.Getpid(), syscall.SIGSTOP))
		<-ctx.Done()
		require.Greater(t, time.Since(start), timeout*3/2)
		return
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), "RUNCLOCK_TEST_CHILD=1")
	require.NoError(t, cmd.Start())
	_, err := syscall.Wait4(cmd.Process.Pid, nil, syscall.WUNTRACED, nil)
	require.NoError(t, err)
	time.Sleep(timeout) //nolint:forbidigo // the suspension under test
	require.NoError(t, cmd.Process.Signal(syscall.SIGCONT))
	require.NoError(t, cmd.Wait(), "the timeout expired early")
}
