package stream

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// MoveToHomeCPU migrates the calling thread to the rank's home CPU, if it has one, and then restores
// its affinity mask.
//
// Ranks wake each other, and the scheduler may put the woken thread on the waker's CPU. The two
// then share that CPU until the load balancer runs, which takes milliseconds, or thousands of
// collectives. Migrating takes a few microseconds, less than the preceding sleep.
func (t *Transport) MoveToHomeCPU() {
	// A yield that was merely slow looks like contention, so the thread is usually at home already.
	if !t.host.HasHomeCPU || currentCPU() == t.host.HomeCPU {
		return
	}
	runtime.LockOSThread() // all three system calls must apply to the same thread
	defer runtime.UnlockOSThread()

	// The program may have bound this thread elsewhere since the bootstrap.
	var allowed unix.CPUSet
	err := unix.SchedGetaffinity(0, &allowed)
	if err != nil || !allowed.IsSet(t.host.HomeCPU) {
		return
	}

	var home unix.CPUSet
	home.Set(t.host.HomeCPU)
	if err := unix.SchedSetaffinity(0, &home); err != nil {
		return
	}
	_ = unix.SchedSetaffinity(0, &allowed) // this mask was valid a moment ago
}
