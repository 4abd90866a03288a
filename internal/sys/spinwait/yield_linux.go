package spinwait

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// yield lets another process run on this CPU.
func yield() { syscall.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0) }

// noopSyscall makes a system call of minimal cost.
func noopSyscall() { syscall.RawSyscall(unix.SYS_GETPPID, 0, 0, 0) }
