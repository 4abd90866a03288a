//go:build linux

package shm

import (
	"fmt"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func addressOf(b []byte) uintptr { return uintptr(unsafe.Pointer(&b[0])) }

// smallTmpfs mounts a tmpfs of n bytes and returns its path, or skips the test.
func smallTmpfs(t *testing.T, n int) string {
	t.Helper()
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%d", n)); err != nil {
		testenv.Missing(t, "root", fmt.Errorf("mount a tmpfs: %w", err))
	}
	t.Cleanup(func() { unix.Unmount(dir, 0) })
	return dir
}

// memoryFile returns a memfd of n bytes with the given seals.
func memoryFile(t *testing.T, n, seals int) int {
	t.Helper()
	fd, err := unix.MemfdCreate("test", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		testenv.Missing(t, "memfd", err)
	}
	require.NoError(t, unix.Ftruncate(fd, int64(n)))
	if seals != 0 {
		_, err := unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, seals)
		require.NoError(t, err)
	}
	return fd
}
