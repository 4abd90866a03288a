//go:build !linux

package spinwait

import "runtime"

// Retain has no effect on this system.
func Retain() (release func()) { return func() {} }

// yieldOnlyP lets other goroutines run in a process with GOMAXPROCS=1.
func yieldOnlyP() { runtime.Gosched() }
