package rdzv

// These tests check the limits that SECURITY.md promises, with its numbers and the default settings.

import (
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/auth"
)

func TestGeneratedTokenIsPrivate(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0))
	dir := t.TempDir()
	h, err := Open(t.Context(), launch("file://"+dir, "a", 0), nil)
	require.NoError(t, err)
	defer h.Close()

	path := filepath.Join(dir, addressFileName)
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	assert.Contains(t, string(text), string(h.Token))

	info, err := os.Stat(path)
	require.NoError(t, err)
	assert.Equal(t, os.FileMode(0o600), info.Mode())
}

// connectIdle returns a connection to the server of n that has sent nothing.
func connectIdle(t *testing.T, n *network) net.Conn {
	client, server := net.Pipe()
	t.Cleanup(func() { client.Close() })
	n.listener.Load().conns <- server
	return client
}

// isServed reports whether the server still answers the start of a handshake on conn.
func isServed(conn net.Conn) bool {
	_, err := auth.Client(conn, auth.Config{Protocol: protocol})
	return err == nil
}

func TestHandshakeLifetimeLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		first, second := connectIdle(t, n), connectIdle(t, n)

		<-time.After(14 * time.Second)
		assert.True(t, isServed(first))
		<-time.After(2 * time.Second)
		assert.False(t, isServed(second))
	})
}

func TestHandshakeNumberLimit(t *testing.T) {
	for connections, wantServed := range map[int]bool{1024: true, 1025: false} {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			oldest := connectIdle(t, n)
			for range connections - 1 {
				connectIdle(t, n)
			}

			synctest.Wait()
			assert.Equal(t, wantServed, isServed(oldest), "%d connections", connections)
		})
	}
}
