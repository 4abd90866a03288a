package spinwait

import (
	"runtime"
	"runtime/metrics"
	"sync"
	"time"
)

// A goroutine that gets the P keeps it until it blocks or yields, or for a time slice of 10 to
// 20 ms. A rank therefore keeps the P for the first part of each wait, in proportion to what its
// last yield to goroutines has cost. See docs/adr/waiting.md.
const (
	// minHold exceeds the wait in a small collective whose ranks arrive together.
	minHold = 20 * time.Microsecond
	// maxHold exceeds the gaps between the messages of a large collective, each of which would
	// otherwise cost a time slice if some goroutine never yields.
	maxHold = 250 * time.Microsecond
	// holdDivisor leaves the other goroutines 16/17 of the time in which a rank alternates with them.
	holdDivisor = 16
	// minBusyYield is ten times the duration of a yield in which no goroutine runs.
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
		// Gosched is much cheaper, and the scheduler does not poll the network while goroutines are busy.
		if s.goroutinesBusy() {
			runtime.Gosched()
		}
		if now()-start < minBusyYield {
			yieldAndPollNetwork()
		}
	case anyRunnable():
		runtime.Gosched()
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
		runtime.Gosched()
	}
}

// onlyP reports whether no other goroutine can run while the caller does. That says nothing about the
// host, and the runtime or the application may change it at any time.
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
