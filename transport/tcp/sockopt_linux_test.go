package tcp

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// TestSetSendBuffer checks the limit of 208 KiB on both sides, and the return to autotuning.
func TestSetSendBuffer(t *testing.T) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	require.NoError(t, err)
	defer unix.Close(fd)

	if _, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_BUF_LOCK); err != nil {
		t.Skip("the kernel cannot return to autotuning:", err)
	}
	isFixedAfter := func(bytes int) bool {
		setSendBuffer(fd, bytes)
		locks, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_BUF_LOCK)
		require.NoError(t, err)
		return locks != 0
	}

	assert.True(t, isFixedAfter(24<<10))
	size, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF)
	require.NoError(t, err)
	assert.Equal(t, 2*24<<10, size, "Linux doubles the size for its own bookkeeping")

	assert.False(t, isFixedAfter(0))
	assert.True(t, isFixedAfter(208<<10))
	assert.False(t, isFixedAfter(208<<10+1))
}
