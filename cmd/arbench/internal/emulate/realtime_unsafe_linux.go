package emulate

import (
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The switch must deliver packets on time while spinning ranks occupy every CPU. Its thread has a real-time
// priority, but the runtime's other threads wait behind the ranks, so it must never depend on one of them:
//
//   - Its system calls bypass the scheduler. Otherwise the monitor thread would lock the goroutine to take its
//     processor, and might lose its CPU to the switch, which would then spin on that lock for up to 150 ms.
//   - It is not locked to a thread. The runtime preempts it every 10 ms, and resumes a locked goroutine only
//     through another thread.

// A realTimePriority belongs to one goroutine. Without the privilege it has no effect.
type realTimePriority struct {
	thread   int             // that has the priority, or 0
	original *unix.SchedAttr // of that thread
	denied   atomic.Bool     // may be read by other goroutines
}

// follow moves the priority to the thread on which the calling goroutine runs.
func (p *realTimePriority) follow() {
	thread := unix.Gettid()
	if thread == p.thread {
		return
	}

	if p.original != nil {
		p.original.Flags |= unix.SCHED_FLAG_RESET_ON_FORK // only root could clear it again
		_ = unix.SchedSetAttr(p.thread, p.original, 0)
	}

	p.thread = thread
	p.original, _ = unix.SchedGetAttr(thread, 0)
	err := unix.SchedSetAttr(thread, &unix.SchedAttr{Policy: unix.SCHED_FIFO, Priority: 1, Flags: unix.SCHED_FLAG_RESET_ON_FORK}, 0)
	p.denied.Store(err != nil)
}

// rawPoll waits until a descriptor is ready, the timeout expires or a signal arrives. The goroutine keeps its
// processor meanwhile, until the runtime preempts it by a signal.
func rawPoll(fds []unix.PollFd, timeout time.Duration) error {
	limit := unix.NsecToTimespec(int64(timeout))
	_, _, errno := unix.RawSyscall6(unix.SYS_PPOLL,
		uintptr(unsafe.Pointer(&fds[0])), uintptr(len(fds)), uintptr(unsafe.Pointer(&limit)), 0, 0, 0)
	if errno != 0 && errno != unix.EINTR {
		return errno
	}
	return nil
}

// rawTransfer calls SYS_READ or SYS_WRITE on a descriptor that does not block. data must not be empty.
func rawTransfer(call uintptr, fd int32, data []byte) (int, error) {
	n, _, errno := unix.RawSyscall(call, uintptr(fd), uintptr(unsafe.Pointer(&data[0])), uintptr(len(data)))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}
