package workload

import "golang.org/x/sys/unix"

// yieldCPU lets another process run on this CPU.
func yieldCPU() { unix.RawSyscallNoError(unix.SYS_SCHED_YIELD, 0, 0, 0) }
