package lane

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// progressAddress returns the address of p.progress in this process.
func (p *permit) progressAddress() uint64 { return uint64(uintptr(unsafe.Pointer(&p.progress))) }

// write copies data to the address to in process pid unless p is canceled, and reports whether it did. progress is the
// result of progressAddress in that process.
func (p *permit) write(data []byte, pid int, to, progress uint64) bool {
	if unsafe.Sizeof(unix.RemoteIovec{}) != unsafe.Sizeof(iovec{}) || len(data) == 0 {
		return false
	}

	begun, ended := writeBegun, writeEnded
	local := [3]unix.Iovec{
		{Base: (*byte)(unsafe.Pointer(&begun)), Len: progressSize},
		{Base: &data[0]},
		{Base: (*byte)(unsafe.Pointer(&ended)), Len: progressSize},
	}
	local[1].SetLen(len(data))
	p.before.base = progress // its length belongs to renew and cancel
	p.target = iovec{base: to, len: uint64(len(data))}
	p.after = iovec{base: progress, len: progressSize}

	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	atomic.StoreUint32(&p.progress, writeNotBegun)
	atomic.StoreUint32(&p.thread, uint32(unix.Gettid()))
	defer atomic.StoreUint32(&p.thread, 0)
	Fence() // before the kernel loads the permit; see cancel

	// The kernel must read the remote vector from shared memory itself, so a wrapper that copies it would not do.
	n, _, errno := unix.Syscall6(unix.SYS_PROCESS_VM_WRITEV,
		uintptr(pid), uintptr(unsafe.Pointer(&local)), 3, uintptr(unsafe.Pointer(&p.before)), 3, 0)
	return errno == 0 && int(n) == len(data)+2*progressSize
}

// stateOf examines a thread of process pid.
func stateOf(pid, thread int) threadState {
	if errors.Is(unix.Tgkill(pid, thread, 0), unix.ESRCH) {
		return outsideCall
	}

	// A file that cannot be read is empty, and proves nothing.
	dir := fmt.Sprintf("/proc/%d/task/%d/", pid, thread)
	stat, _ := os.ReadFile(dir + "stat")
	call, _ := os.ReadFile(dir + "syscall")
	return parseState(stat, call)
}

// parseState interprets the files stat and syscall of a thread; see proc(5).
func parseState(stat, call []byte) threadState {
	// A thread that does not run has the number of its system call first, or -1.
	first, _, _ := bytes.Cut(call, []byte(" "))
	if number, err := strconv.Atoi(string(first)); err == nil && number != unix.SYS_PROCESS_VM_WRITEV {
		return outsideCall
	}

	// The state follows the name of the program, which is in parentheses and may contain any character.
	state, _, _ := bytes.Cut(bytes.TrimSpace(stat[bytes.LastIndexByte(stat, ')')+1:]), []byte(" "))
	switch string(state) {
	case "T", "t", "Z", "X": // neither a signal nor a debugger stops a thread in the middle of the call
		return outsideCall
	case "S":
		return asleep
	}
	return mayBeInCall
}
