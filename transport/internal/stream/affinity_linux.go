package stream

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// SetLocalRank records that this rank is number i of the n ranks on its host and calls
// MoveToHomeCPU.
func (t *Transport) SetLocalRank(i, n int) {
	t.localRank = i
	t.localSize = n
	t.MoveToHomeCPU()
}

// MoveToHomeCPU migrates the calling thread to the allowed CPU whose index is the local rank, then
// restores its affinity mask. It does nothing unless there is exactly one local rank per allowed
// CPU.
//
// Ranks wake each other, and the scheduler may put the woken thread on the waker's CPU. The two
// then share that CPU until the load balancer runs, which takes milliseconds, or thousands of
// collectives. Migrating takes a few microseconds, less than the preceding sleep. On an
// oversubscribed host the scheduler does better, and migrating would undo its balancing.
func (t *Transport) MoveToHomeCPU() {
	if t.localSize < 2 {
		return
	}
	runtime.LockOSThread() // all three system calls must apply to the same thread
	defer runtime.UnlockOSThread()

	var allowed unix.CPUSet
	err := unix.SchedGetaffinity(0, &allowed)
	if err != nil || t.localSize != allowed.Count() {
		return
	}

	var home unix.CPUSet
	home.Set(nthCPU(&allowed, t.localRank))
	if err := unix.SchedSetaffinity(0, &home); err != nil {
		return
	}
	_ = unix.SchedSetaffinity(0, &allowed) // this mask was valid a moment ago
}

// nthCPU returns the n-th CPU of set, counting from 0. n must be less than set.Count().
func nthCPU(set *unix.CPUSet, n int) int {
	for cpu := 0; ; cpu++ {
		if !set.IsSet(cpu) {
			continue
		}
		if n == 0 {
			return cpu
		}
		n--
	}
}
