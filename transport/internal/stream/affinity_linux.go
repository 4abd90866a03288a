package stream

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// SetLocalRank records that this rank is number i of the n ranks on its host and calls
// MoveToHomeCPU.
func (t *Transport) SetLocalRank(i, n int) {
	t.localRank, t.localSize = i, n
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
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var allowed, home unix.CPUSet
	if unix.SchedGetaffinity(0, &allowed) != nil || t.localSize != allowed.Count() {
		return
	}
	k := t.localRank
	for cpu := 0; ; cpu++ {
		if !allowed.IsSet(cpu) {
			continue
		}
		if k == 0 {
			home.Set(cpu)
			break
		}
		k--
	}
	if unix.SchedSetaffinity(0, &home) == nil {
		_ = unix.SchedSetaffinity(0, &allowed) // this mask was valid a moment ago
	}
}
