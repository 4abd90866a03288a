//go:build linux

package ranks

import (
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// hasDeathSignal reports whether the kernel allows Pdeathsig, by setting this thread's to its current value.
func hasDeathSignal() bool {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	var current int32
	_, _, errno := unix.Syscall(unix.SYS_PRCTL, unix.PR_GET_PDEATHSIG, uintptr(unsafe.Pointer(&current)), 0)
	return errno == 0 && unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(current), 0, 0, 0) == nil
}
