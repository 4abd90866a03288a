package spinwait

import (
	"runtime"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/racesync"
)

// entersyscallblock is what syscall.Syscall does before a call, except that it hands the P to another
// thread at once. Go has no exported equivalent, but keeps this pair for other modules; see
// go.dev/issue/67401.
//
// Both must be called from the same function. Between them, the goroutine has no P and its stack must
// not grow, so it may call only syscall.RawSyscall6, and must not be instrumented. Package
// racesync makes the counters of coverage harmless.
//
//go:linkname entersyscallblock runtime.entersyscallblock
func entersyscallblock()

//go:linkname exitsyscall runtime.exitsyscall
func exitsyscall()

// futexWaitOp is FUTEX_WAIT, without FUTEX_PRIVATE_FLAG because the words are shared between
// processes.
const futexWaitOp = 0

// futexWait calls futex(2). A nil limit means none.
//
//go:norace
func futexWait(w *uint32, expected uint32, limit *unix.Timespec, handOff bool) (errno syscall.Errno) {
	if !handOff {
		_, _, errno = syscall.Syscall6(unix.SYS_FUTEX,
			uintptr(unsafe.Pointer(w)), futexWaitOp, uintptr(expected), uintptr(unsafe.Pointer(limit)), 0, 0)
		return errno
	}

	racesync.Disable()
	entersyscallblock()
	_, _, errno = syscall.RawSyscall6(unix.SYS_FUTEX,
		uintptr(unsafe.Pointer(w)), futexWaitOp, uintptr(expected), uintptr(unsafe.Pointer(limit)), 0, 0)
	exitsyscall()
	racesync.Enable()
	return errno
}

// ppoll calls ppoll(2). A nil limit means none.
//
//go:norace
func ppoll(fds []unix.PollFd, limit *unix.Timespec, handOff bool) (ready int, errno syscall.Errno) {
	first := &fds[0]
	if !handOff {
		n, _, errno := syscall.Syscall6(unix.SYS_PPOLL,
			uintptr(unsafe.Pointer(first)), uintptr(len(fds)), uintptr(unsafe.Pointer(limit)), 0, 0, 0)
		return int(n), errno
	}

	racesync.Disable()
	entersyscallblock()
	n, _, errno := syscall.RawSyscall6(unix.SYS_PPOLL,
		uintptr(unsafe.Pointer(first)), uintptr(len(fds)), uintptr(unsafe.Pointer(limit)), 0, 0, 0)
	exitsyscall()
	racesync.Enable()
	return int(n), errno
}

// incrementEventFD signals a non-blocking eventfd, which fails only after 2⁶⁴ increments.
func incrementEventFD(fd uintptr) {
	one := uint64(1)
	syscall.RawSyscall(unix.SYS_WRITE, fd, uintptr(unsafe.Pointer(&one)), unsafe.Sizeof(one))
}

// sleepThread sleeps for d without the kernel's timer slack. It keeps the P, because a handoff would take about
// as long, so d must be short. Any signal ends it, including the one by which the runtime preempts a goroutine.
func sleepThread(d time.Duration) {
	// The slack is a setting of the thread, which must have it back before it runs other goroutines.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	const minSlack = 1 // in nanoseconds; 0 would select the default
	slack, _, errno := syscall.RawSyscall(unix.SYS_PRCTL, unix.PR_GET_TIMERSLACK, 0, 0)
	if errno == 0 {
		setTimerSlack(minSlack)
		defer setTimerSlack(slack)
	}

	duration := unix.NsecToTimespec(int64(d))
	syscall.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&duration)), 0, 0)
}

func setTimerSlack(nanoseconds uintptr) {
	syscall.RawSyscall(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, nanoseconds, 0)
}
