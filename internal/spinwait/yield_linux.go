package spinwait

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// yield lets another process run on this processor.
func yield() { syscall.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0) }

// noopSyscall is a system call that does next to nothing.
func noopSyscall() { syscall.RawSyscall(unix.SYS_GETPPID, 0, 0, 0) }
