package lane

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// write copies data to s.target in process pid unless s.guard is invalid, and reports whether it did.
func (s *Share) write(data []byte, pid int) bool {
	if unsafe.Sizeof(unix.RemoteIovec{}) != unsafe.Sizeof(iovec{}) || len(data) == 0 {
		return false
	}

	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	atomic.StoreUint32(&s.thread, uint32(unix.Gettid()))
	defer atomic.StoreUint32(&s.thread, 0)
	Fence() // before the kernel loads the guard; see Borrower.Revoke

	// The kernel must read the remote vector from shared memory itself, so a wrapper that copies it would not do.
	local := [2]unix.Iovec{{Base: &data[0], Len: 1}, {Base: &data[0]}} // any byte will do for the probe
	local[1].SetLen(len(data))
	n, _, errno := unix.Syscall6(unix.SYS_PROCESS_VM_WRITEV,
		uintptr(pid), uintptr(unsafe.Pointer(&local)), 2, uintptr(unsafe.Pointer(&s.guard)), 2, 0)
	return errno == 0 && int(n) == len(s.probe)+len(data)
}

// mayBeCopying reports whether a thread of process pid may be running, or waiting for a page. It errs on that side.
func mayBeCopying(pid, thread int) bool {
	if errors.Is(unix.Tgkill(pid, thread, 0), unix.ESRCH) {
		return false
	}
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/stat", pid, thread))
	if err != nil {
		return true
	}

	// The state follows the name of the program, which is in parentheses and may contain any character.
	state := bytes.TrimSpace(stat[bytes.LastIndexByte(stat, ')')+1:])
	return len(state) == 0 || state[0] == 'R' || state[0] == 'D'
}
