package stream

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// Among tells the transport that this rank is the i-th of n on its machine. Where that
// is one for each processor, each gets its own: see Spread.
func (t *Transport) Among(i, n int) {
	t.seat, t.seats = i, n
	t.Spread()
}

// Spread moves the calling thread to the processor that is this rank's share, and
// leaves it free to go elsewhere.
//
// Ranks are woken together, by each other, and the system may put whoever is woken
// beside who woke it. With as many ranks as processors two then share one, and take
// turns, until the system notices, which takes it milliseconds: thousands of
// collectives. This costs a few microseconds, after a sleep that was longer. With more
// ranks than processors the system does better: moving only those that slept upsets
// what it has balanced.
func (t *Transport) Spread() {
	if t.seats < 2 {
		return
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var allowed, share unix.CPUSet
	if unix.SchedGetaffinity(0, &allowed) != nil || t.seats != allowed.Count() {
		return
	}
	k := t.seat
	for cpu := 0; ; cpu++ {
		if !allowed.IsSet(cpu) {
			continue
		}
		if k == 0 {
			share.Set(cpu)
			break
		}
		k--
	}
	if unix.SchedSetaffinity(0, &share) == nil {
		_ = unix.SchedSetaffinity(0, &allowed) // what was allowed a moment ago
	}
}
