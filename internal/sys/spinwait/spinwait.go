// Package spinwait implements the adaptive policy that decides whether a waiting rank polls, yields the CPU or
// sleeps, and lets the other goroutines of its process run while it does.
//
// A waiting rank holds two things that others may need. Other processes need its CPU, which it gives up with
// sched_yield(2) or by sleeping. Other goroutines need its P, one of the GOMAXPROCS processors of Go's runtime,
// without which no goroutine runs.
//
// Each simpler policy fails somewhere. Sleeping at once makes every small call pay for a wakeup on an idle
// machine. Spinning for a fixed time keeps the peers from running on a loaded one. Waiting in Go's network
// poller wakes a rank late if other goroutines are busy, and cannot wait for a futex.
package spinwait

import (
	"sync"
	"sync/atomic"
	"time"
)

// Spinner holds one rank's spin-wait state. It is not safe for concurrent use. A wait calls Begin, then Yield
// between its polls until Yield returns false, and then End. If it is still not done, it sleeps.
//
// Yielding can go wrong in two ways. sched_yield(2) yields only within the caller's scheduling group, which is
// its cgroup or, with autogroup, its session. A spinning rank can therefore starve peers in other groups for a
// whole time slice. And a single yield can lose a whole slice to an unrelated process in the same group. A
// Spinner detects both cases by timing its yields. A yield is:
//
//   - idle if no other process ran during it;
//   - effective if another process ran briefly;
//   - lost if it took more than timeSlice.
//
// Idle yields matter only if Oversubscribed is true and YieldSuffices is false, because a peer may then be
// waiting for this CPU in another group. After MaxIdleYields idle yields in one wait, the rank sleeps, which
// lets any process run. Later waits sleep after their first idle yield, until a yield is effective again:
//
//	                   MaxIdleYields idle yields in one wait
//	yields are useful  ------------------------------------->  yieldsUseless
//	                   <-------------------------------------
//	                             an effective yield
//
// A lost yield, whatever those fields say, ends the spinning and starts a pause, during which waits sleep
// without spinning. The first pause lasts 1 ms. If another yield is lost soon after a pause, the next pause is
// twice as long, up to 128 ms.
//
// The pause is a time and not a number of waits, because yields are also lost to peers that compute or copy for
// a while. When such a phase is over, the current pause ends within about the length of the phase, however many
// small calls follow.
//
// If several goroutines of this process are spinning, the duration of a yield says nothing about other
// processes. Such yields are not classified, and count only against MaxSpin.
//
// sched_yield(2) does not let other goroutines have the rank's P. Once a wait has lasted for 20 to 250 µs (see
// hold), each Yield therefore first yields to goroutines. The time that they take also counts only against
// MaxSpin.
type Spinner struct {
	// MaxSpin is the maximum time that one wait spins.
	MaxSpin time.Duration
	// Oversubscribed is true if there are more ranks than CPUs. If it is false, an idle yield means
	// that the rank has a CPU to itself and may keep spinning.
	Oversubscribed bool
	// YieldSuffices is true if sched_yield(2) reaches all ranks of the host, so that an idle yield proves that no
	// peer needs this CPU. The rank then keeps spinning. Sleeping would halt the CPU, and a virtual CPU can take a
	// millisecond to resume.
	YieldSuffices bool
	// MaxIdleYields is the number of idle yields after which an oversubscribed rank sleeps. Use a
	// larger value if sleeping is expensive.
	MaxIdleYields int
	// OnContention, if not nil, is called when another process ran on this rank's CPU although
	// Oversubscribed is false.
	OnContention func()

	waits   int  // number of waits that have spun
	untimed bool // do not time the next yield

	// Readings of now.
	start   time.Duration // start of this wait's first timed yield, or 0 before it
	last    time.Duration // end of the latest timed yield
	holdEnd time.Duration // when this wait starts to yield to goroutines; set with start
	resume  time.Duration // end of the latest pause

	goroutineYield time.Duration // duration of the latest yield to goroutines, in any wait

	idleYields    int  // in the current wait
	yieldsUseless bool // idle yields ended a wait, and no other process has run since

	pause     time.Duration // length of the latest pause
	paused    bool          // the latest pause may not have ended yet
	timedLeft int           // remaining waits whose first yield is timed because of a recent loss
}

const (
	// timeSlice exceeds the time that a rank needs for a small message, so a longer yield indicates
	// that an unrelated process ran.
	timeSlice = time.Millisecond
	// minPause and maxPause bound Spinner.pause. If an unrelated process stays busy, the first yield after each
	// pause loses about 3 ms to it.
	minPause, maxPause = time.Millisecond, 128 * time.Millisecond
	// A lost yield is isolated if the time since the end of the latest pause exceeds isolatedLoss times the time
	// that the yield has lost. The pause then starts again from minPause, instead of doubling.
	isolatedLoss = 16
	// timedAfterLoss is the number of waits after a loss that time all their yields.
	timedAfterLoss = 256
	// While yields are effective, the first yield is timed in only one of sampleInterval waits.
	// Most waits need a single yield, and reading the clock adds 3% to a small oversubscribed
	// collective.
	sampleInterval = 16
)

// spinning counts the goroutines of this process that are between Begin and End.
var spinning atomic.Int32

// Begin starts a wait and reports whether the caller should spin before sleeping. The caller must
// call End in either case.
func (s *Spinner) Begin() (spin bool) {
	spinning.Add(1)
	if s.paused && now() < s.resume {
		return false
	}
	s.paused = false

	s.waits++
	recentLoss := s.timedLeft > 0
	yieldsEffective := !s.yieldsUseless && !recentLoss
	s.untimed = yieldsEffective && s.waits%sampleInterval != 0
	s.idleYields = 0
	s.timedLeft = max(s.timedLeft-1, 0)
	s.start = 0
	return true
}

// End marks the end of spinning.
func (s *Spinner) End() { spinning.Add(-1) }

// Yield yields the CPU and reports whether to keep spinning. If it returns false, the caller should
// poll once more and then sleep. Other goroutines may run, so the caller should hold no lock.
func (s *Spinner) Yield() (again bool) {
	if !s.untimed && s.start == 0 {
		s.start = now()
		s.last = s.start
		s.holdEnd = s.start + s.hold()
	}

	inProcess := spinning.Load() > 1 // other ranks are goroutines of this process
	switch {
	case inProcess:
		Gosched()
	case !s.untimed && s.last >= s.holdEnd:
		yielded := s.yieldToGoroutines()
		s.last = now() // their time must not look like another process running
		if !yielded {
			s.holdEnd = s.last + minHold // anyRunnable takes a lock of Go's runtime, so do not call it for every yield
		}
		if s.goroutinesBusy() { // the process has a use for the CPU, so keep it
			return s.last-s.start < s.MaxSpin
		}
	}
	yield()

	if s.untimed { // only the first yield of a wait can be untimed; see sampleInterval
		s.untimed = false
		return true
	}
	prev := s.last
	s.last = now()
	return s.recordYield(s.last-prev, inProcess)
}

// recordYield updates the policy with the duration of a yield and reports whether to keep spinning.
func (s *Spinner) recordYield(took time.Duration, inProcess bool) (again bool) {
	switch {
	case inProcess: // other goroutines used the time, and sleeping in the kernel would delay them
	case took > timeSlice: // lost
		s.startPause(took)
		return false
	case !s.Oversubscribed:
		if s.OnContention != nil && took > switchThreshold() {
			s.OnContention()
			s.last = now() // the call is not part of the next yield
		}
	case took > switchThreshold(): // effective
		s.yieldsUseless = false
	case s.YieldSuffices: // idle, and the peer is running elsewhere
	default: // idle
		s.idleYields++
		if s.yieldsUseless || s.idleYields >= s.MaxIdleYields {
			s.yieldsUseless = true
			return false
		}
	}
	return s.last-s.start < s.MaxSpin
}

// startPause stops the spinning after a yield that has lost the given time and ended at s.last.
func (s *Spinner) startPause(lost time.Duration) {
	if s.last-s.resume > isolatedLoss*lost {
		s.pause = 0
	}
	s.pause = min(max(2*s.pause, minPause), maxPause)

	s.paused = true
	s.resume = s.last + s.pause
	s.timedLeft = timedAfterLoss
}

// Elapsed returns how long the current wait has been yielding, without reading the clock.
func (s *Spinner) Elapsed() time.Duration {
	if s.start == 0 {
		return 0
	}
	return s.last - s.start
}

// ExcludeWork excludes the time since the last yield from the measured duration of the next one.
// Call it after doing useful work during a wait.
func (s *Spinner) ExcludeWork() {
	if s.start != 0 {
		s.last = now()
	}
}

// switchThreshold returns the minimum duration of a yield during which another process ran. It is
// calibrated from the cost of a trivial system call, which varies tenfold between machines.
var switchThreshold = sync.OnceValue(func() time.Duration {
	least := time.Hour
	for range 20 {
		start := now()
		noopSyscall()
		least = min(least, now()-start)
	}
	return 300*time.Nanosecond + 3*least
})

// now returns the time since the process started. It costs half as much as time.Now, which reads
// two clocks.
func now() time.Duration { return time.Since(processStart) }

var processStart = time.Now()
