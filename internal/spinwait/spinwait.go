// Package spinwait decides how ranks that wait share processors: how long one looks for what it waits for,
// and when it gives way or sleeps.
package spinwait

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// Spinner is one rank's way to wait. One goroutine uses it.
//
// sched_yield(2) lets only processes of the caller's own scheduling group run: of its session, where the
// system groups by session, or of its cgroup. A rank whose peers are in other groups keeps them waiting
// by looking, for the rest of its time slice; and a stranger in the group who wants the processor gets a
// whole slice by one yield. So a rank looks at what its yields bring. After a few that let nobody run it
// sleeps, which lets anybody run, and the next time after one. After one that took a slice, the next waits
// sleep at once, twice as many each time.
type Spinner struct {
	// MaxSpin is how long a wait looks at most.
	MaxSpin time.Duration
	// Oversubscribed says that ranks take turns on processors. Else a yield that lets nobody run
	// means that this rank has its processor for itself, and may go on looking.
	Oversubscribed bool
	// MaxIdleYields is how many yields that let nobody run are enough: the more, the dearer the sleep is.
	MaxIdleYields int
	// Shared, unless nil, hears that another process had a turn on this rank's processor
	// although there is one for each rank.
	OnContention func()

	waits   int
	untimed bool // the next yield is
	// start and last are when this wait began, and when its last yield ended; 0 before the first
	// that is timed.
	start, last   time.Duration
	idleYields    int  // yields of this wait that let nobody run
	yieldsUseless bool // the last wait with such yields ended because of them
	skip          int  // waits that will sleep at once
	backoff       int  // how many, after the next slice that is lost
}

const (
	// timeSlice is longer than the turn of a rank that moves a short message: a stranger had the processor.
	timeSlice = time.Millisecond
	// skipMin and skipMax bound how many waits sleep at once.
	skipMin, skipMax = 16, 4096
	// sampleInterval is one in how many waits has its first yield timed while all goes well. Most waits
	// end after one, and a clock costs 3 % of a short collective where ranks take turns.
	sampleInterval = 16
)

// spinning is how many goroutines of this process look and give way.
var spinning atomic.Int32

// Begin begins to look, until End. False means that the rank should sleep at once.
func (t *Spinner) Begin() (spin bool) {
	spinning.Add(1)
	if t.skip > 0 {
		t.skip--
		return false
	}
	t.waits++
	t.untimed = !t.yieldsUseless && t.backoff <= skipMin && t.waits%sampleInterval != 0
	t.idleYields, t.backoff, t.start = 0, max(t.backoff-1, skipMin), 0
	return true
}

// End ends what Begin began: the rank has what it waited for, or sleeps now.
func (t *Spinner) End() { spinning.Add(-1) }

// Yield lets others run. It answers whether to look again; if not, the rank should look once
// more and sleep.
func (t *Spinner) Yield() (again bool) {
	if !t.untimed && t.start == 0 {
		t.start = now()
		t.last = t.start
	}
	inProcess := spinning.Load() > 1 // ranks that are goroutines of this process
	if inProcess {
		runtime.Gosched()
	}
	yield()
	if t.untimed {
		t.untimed = false
		return true
	}
	then := t.last
	t.last = now()
	return t.recordYield(t.last-then, inProcess)
}

// recordYield answers whether to look again after a yield that took so long.
func (t *Spinner) recordYield(took time.Duration, inProcess bool) (again bool) {
	switch {
	case inProcess: // the time was theirs; and who sleeps in the system keeps them waiting
	case took > timeSlice:
		t.skip, t.backoff = t.backoff, min(2*t.backoff, skipMax)
		return false
	case !t.Oversubscribed:
		if t.OnContention != nil && took > switchThreshold() {
			t.OnContention()
			t.last = now()
		}
	case took > switchThreshold():
		t.yieldsUseless = false
	default:
		if t.idleYields++; t.yieldsUseless || t.idleYields >= t.MaxIdleYields {
			t.yieldsUseless = true
			return false
		}
	}
	return t.last-t.start < t.MaxSpin
}

// ExcludeWork says that this rank used the time since the last yield itself.
func (t *Spinner) ExcludeWork() {
	if t.start != 0 {
		t.last = now()
	}
}

// switchThreshold is the least that a yield takes when another process ran. One that let nobody run costs
// little more than any other system call, and that differs tenfold between machines.
var switchThreshold = sync.OnceValue(func() time.Duration {
	least := time.Hour
	for range 20 {
		start := now()
		noopSyscall()
		least = min(least, now()-start)
	}
	return 300*time.Nanosecond + 3*least
})

// now is the time since the program began. It costs half as much as time.Now, which reads two clocks.
func now() time.Duration { return time.Since(processStart) }

var processStart = time.Now()
