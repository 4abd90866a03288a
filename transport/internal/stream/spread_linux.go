package stream

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// SetLocalRank tells the transport that this rank is the i-th of n on its machine. Where that
// is one for each processor, each gets its own: see Spread.
func (t *Transport) SetLocalRank(i, n int) {
	t.localRank, t.localSize = i, n
	t.MoveToHomeCPU()
}

// MoveToHomeCPU moves the calling thread to the processor that is this rank's share, and
// leaves it free to go elsewhere.
//
// Ranks are woken together, by each other, and the system may put whoever is woken
// beside who woke it. With as many ranks as processors two then share one, and take
// turns, until the system notices, which takes it milliseconds: thousands of
// collectives. This costs a few microseconds, after a sleep that was longer. With more
// ranks than processors the system does better: moving only those that slept upsets
// what it has balanced.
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
		_ = unix.SchedSetaffinity(0, &allowed) // what was allowed a moment ago
	}
}
