//go:build !linux

package workload

import "runtime"

// yieldCPU can only let another goroutine run, because Go has no portable sched_yield(2).
func yieldCPU() { runtime.Gosched() }
