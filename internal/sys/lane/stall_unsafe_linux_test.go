package lane

import (
	"sync"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// stalledMemory returns n bytes whose page faults last until endStall, like those of a file behind a bad network.
// awaitFault blocks until a thread has taken such a fault.
func stalledMemory(t *testing.T, n int) (b []byte, awaitFault, endStall func()) {
	// See userfaultfd(2) and ioctl_userfaultfd(2).
	const (
		version, modeMissing    = 0xaa, 1
		ioctlAPI, ioctlRegister = 0xc018aa3f, 0xc020aa00
		messageSize             = 32
	)

	fd, _, errno := unix.Syscall(unix.SYS_USERFAULTFD, unix.O_CLOEXEC, 0, 0)
	if errno != 0 {
		testenv.Missing(t, "userfaultfd", errno)
	}
	endStall = sync.OnceFunc(func() { assert.NoError(t, unix.Close(int(fd))) })
	t.Cleanup(endStall)
	ioctl := func(request uintptr, argument [4]uint64) {
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, fd, request, uintptr(unsafe.Pointer(&argument)))
		require.Zero(t, errno)
	}

	b, err := unix.Mmap(-1, 0, n, unix.PROT_READ, unix.MAP_PRIVATE|unix.MAP_ANON)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, unix.Munmap(b)) })
	ioctl(ioctlAPI, [4]uint64{version})
	ioctl(ioctlRegister, [4]uint64{uint64(addressOf(b)), uint64(n), modeMissing})

	awaitFault = func() {
		_, err := unix.Read(int(fd), make([]byte, messageSize))
		require.NoError(t, err)
	}
	return b, awaitFault, endStall
}
