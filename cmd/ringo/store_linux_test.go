package main

import (
	"context"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/rendezvous"
)

func TestStoreRestart(t *testing.T) {
	testenv.Long(t)
	const token = "secret-token-for-tests"
	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	defer cancel()

	command := func(address string, flags ...string) *exec.Cmd {
		cmd := binary.Command(t, append([]string{"store", "--listen", address}, flags...)...)
		cmd.Env = append(cmd.Env, "RINGO_TOKEN="+token)
		return cmd
	}
	address := "127.0.0.1:0"
	start := func(flags ...string) (stop func(syscall.Signal)) {
		cmd := command(address, flags...)
		store := cmdtest.Start(t, cmd)
		_, address, _ = strings.Cut(strings.TrimSpace(store.AwaitLine(t, "RINGO_STORE=")), "//")
		return func(signal syscall.Signal) {
			require.NoError(t, cmd.Process.Signal(signal))
			store.Wait(t, 10*time.Second)
		}
	}

	dir := t.TempDir()
	stop := start("--state-dir", dir)
	client, err := rendezvous.Dial(ctx, address, rendezvous.ClientConfig{Token: []byte(token), Job: "job"})
	require.NoError(t, err)
	defer client.Close()
	lease, err := client.Grant(ctx, time.Minute)
	require.NoError(t, err)

	second := cmdtest.Run(t, command("127.0.0.1:0", "--state-dir", dir))
	assert.NotZero(t, second.Status)
	assert.Contains(t, second.Stderr, "in use by another store")

	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		_, err := client.Txn(ctx, nil, rendezvous.Put("key", []byte(signal.String()), lease.ID))
		require.NoError(t, err)
		stop(signal)
		stop = start("--state-dir", dir)

		kv, err := client.Get(ctx, "key")
		require.NoError(t, err)
		assert.Equal(t, signal.String(), string(kv.Value))
	}

	stop(syscall.SIGKILL)
	stop = start()
	defer stop(syscall.SIGTERM)
	_, err = client.Get(ctx, "key")
	assert.ErrorIs(t, err, rendezvous.ErrLost)
	assert.ErrorContains(t, err, "--state-dir")
}
