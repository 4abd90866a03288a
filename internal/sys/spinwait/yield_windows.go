package spinwait

import (
	"os"
	"runtime"
)

// yield lets another goroutine run.
func yield() { runtime.Gosched() }

// noopSyscall avoids os.Getppid, which on Windows lists all processes and takes milliseconds.
func noopSyscall() { os.Getpid() }
