//go:build !linux && !windows

package spinwait

import (
	"os"
	"runtime"
)

// yield lets another goroutine run.
func yield() { runtime.Gosched() }

// noopSyscall makes a system call of minimal cost.
func noopSyscall() { os.Getppid() }
