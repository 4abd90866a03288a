package spinwait

import (
	"runtime"
	"runtime/metrics"
	"sync"
	"time"
)

// If a waiting rank yields its P, the goroutine that gets it keeps it until that goroutine blocks or yields, or
// for a time slice of 10 to 20 ms. A rank therefore keeps the P for the first part of each wait, which is
// called the hold. The longer the rank's last yield to goroutines took, the longer the hold. For example, if a
// data loader last kept the P for 1.6 ms, the next wait keeps it for 100 µs. Without the hold, a busy goroutine
// could make every small call cost a time slice.
const (
	// minHold is longer than the wait in a small collective whose ranks arrive together, so such a collective
	// never yields the P.
	minHold = 20 * time.Microsecond
	// maxHold is longer than the gaps between the messages of a large collective. If the rank yielded in each gap,
	// a goroutine that never blocks would make each message cost a time slice.
	maxHold = 250 * time.Microsecond
	// The hold is the duration of the last yield divided by holdDivisor. If a rank and other goroutines take
	// turns, the goroutines thus get 16/17 of the time.
	holdDivisor = 16
	// A yield that takes at least minBusyYield shows that other goroutines are busy. It is ten times the duration
	// of a yield in which no goroutine runs.
	minBusyYield = 40 * time.Microsecond
)

// hold returns how long a wait keeps the P before it lets other goroutines run.
func (s *Spinner) hold() time.Duration {
	return min(max(s.goroutineYield/holdDivisor, minHold), maxHold)
}

// goroutinesBusy reports whether other goroutines used the latest yield to them.
func (s *Spinner) goroutinesBusy() bool { return s.goroutineYield >= minBusyYield }

// yieldToGoroutines lets the other goroutines run and records how long they took. It does nothing,
// and returns false, if they have no use for the caller's P.
func (s *Spinner) yieldToGoroutines() (yielded bool) {
	start := now()
	switch {
	case onlyP():
		// If goroutines were busy last time, try Gosched first. It is much cheaper than yieldAndPollNetwork, and Go's
		// runtime would not poll the network while goroutines are runnable anyway. If Gosched returns quickly, they
		// are no longer busy, so go on to poll the network.
		if s.goroutinesBusy() {
			Gosched()
		}
		if now()-start < minBusyYield {
			yieldAndPollNetwork()
		}
	case anyRunnable():
		Gosched()
	default: // Gosched would wake an idle P's thread, which might take a peer's CPU
		s.goroutineYield = 0
		return false
	}
	s.goroutineYield = now() - start
	return true
}

// YieldIfOnlyP lets the other goroutines run if they cannot do so beside the caller.
func YieldIfOnlyP() {
	if onlyP() {
		Gosched()
	}
}

// onlyP reports whether GOMAXPROCS is 1, so that no other goroutine can run while the caller does. That says
// nothing about the host's CPUs. The result is not cached, because the runtime or the application may change
// GOMAXPROCS at any time.
func onlyP() bool { return runtime.GOMAXPROCS(0) == 1 }

// runnable holds the argument of metrics.Read, which would otherwise be allocated for each call.
var runnable = struct {
	sync.Mutex
	samples []metrics.Sample
}{samples: []metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}}}

// anyRunnable reports whether some goroutine is waiting for a P.
func anyRunnable() bool {
	runnable.Lock()
	defer runnable.Unlock()

	metrics.Read(runnable.samples)
	return runnable.samples[0].Value.Uint64() > 0
}
