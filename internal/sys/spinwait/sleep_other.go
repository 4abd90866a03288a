//go:build !linux

package spinwait

import (
	"runtime"
	"time"
)

// sleepThread sleeps for d or longer. Only Linux has GPU support, which needs more precision.
func sleepThread(d time.Duration) { time.Sleep(d) }

// Nap lets other goroutines run. On Linux, it sleeps for about 100 µs.
func Nap() { runtime.Gosched() }
