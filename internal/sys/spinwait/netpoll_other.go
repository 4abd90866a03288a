//go:build !linux

package spinwait

import "runtime"

// Retain has no effect on this system.
func Retain() (release func()) { return func() {} }

// yieldAndPollNetwork only yields on this system.
func yieldAndPollNetwork() { runtime.Gosched() }

// Gosched is [runtime.Gosched] on systems where no goroutine parks.
func Gosched() { runtime.Gosched() }
