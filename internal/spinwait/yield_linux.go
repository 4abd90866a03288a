package spinwait

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// yield lets another process run on this processor.
func yield() { syscall.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0) }

// anyCall is a system call that does next to nothing.
func anyCall() { syscall.RawSyscall(unix.SYS_GETPPID, 0, 0, 0) }
