//go:build !linux && !windows

package spinwait

import (
	"os"
	"runtime"
)

// yield lets another goroutine run.
func yield() { runtime.Gosched() }

func noopSyscall() { os.Getppid() }
