package testenv

import (
	"runtime"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// HoldCollector keeps all goroutines of this process from running for the time d, as a page fault on a stalled disk
// would. If the file descriptor until becomes readable meanwhile, it returns true at once. A negative descriptor never does.
func HoldCollector(d time.Duration, until int) bool {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	// The runtime preempts a goroutine with a signal, and does not know that a raw system call blocks.
	var all, previous unix.Sigset_t
	for i := range all.Val {
		all.Val[i] = ^all.Val[i]
	}
	_ = unix.PthreadSigmask(unix.SIG_BLOCK, &all, &previous) // fails only for invalid arguments

	// The collection begins once this goroutine can no longer stop.
	collection := time.AfterFunc(10*time.Millisecond, runtime.GC)
	defer collection.Stop()

	timeout := unix.NsecToTimespec(int64(d))
	readable := unix.PollFd{Fd: int32(until), Events: unix.POLLIN}
	unix.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&readable)), 1, uintptr(unsafe.Pointer(&timeout)), 0, 0, 0)
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &previous, nil)
	return readable.Revents != 0
}
