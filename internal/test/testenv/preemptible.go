package testenv

import (
	"runtime"
	"sync/atomic"
	"testing"
)

// OneP sets GOMAXPROCS to 1 until the test ends. The test must not be parallel.
func OneP(t testing.TB) {
	previous := runtime.GOMAXPROCS(1)
	t.Cleanup(func() { runtime.GOMAXPROCS(previous) })
}

// CheckPreemptible fails the test unless the runtime can preempt write, which must fill dst with
// zeros from front to back. It repeats write until another goroutine on the same P finds dst partly
// written, which takes a time slice or two. It calls [OneP].
func CheckPreemptible(t testing.TB, dst []byte, write func()) {
	t.Helper()
	OneP(t)

	var stop atomic.Bool
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for !stop.Load() {
			// In this order, the marks themselves never look like a partial write.
			dst[0] = 1
			dst[len(dst)-1] = 1
			write()
		}
	}()
	defer func() {
		stop.Store(true)
		<-stopped
	}()

	// A loop without a preemption point is sometimes preempted by chance, so once is not proof.
	const wantPreemptions, maxTimeSlices = 3, 100
	preemptions := 0
	for range maxTimeSlices {
		// Gosched returns when the writer is preempted. Do not use a short timer: if it expires
		// before this goroutine waits for it, the writer does not run at all.
		runtime.Gosched()
		if partlyZero(dst) {
			preemptions++
		}
		if preemptions == wantPreemptions {
			return
		}
	}
	t.Errorf("%d of %d preemptions interrupted a write of %d bytes, want %d", preemptions, maxTimeSlices, len(dst), wantPreemptions)
}

// partlyZero reports whether the first byte of b is zero and the last is not. It races with the
// writer on purpose.
//
//go:norace
//go:noinline
func partlyZero(b []byte) bool { return b[0] == 0 && b[len(b)-1] != 0 }
