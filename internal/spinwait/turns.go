// Package spinwait decides how ranks that wait share processors: how long one looks for what it waits for,
// and when it gives way or sleeps.
package spinwait

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// Turns is one rank's way to wait. One goroutine uses it.
//
// sched_yield(2) lets only processes of the caller's own scheduling group run: of its session, where the
// system groups by session, or of its cgroup. A rank whose peers are in other groups keeps them waiting
// by looking, for the rest of its time slice; and a stranger in the group who wants the processor gets a
// whole slice by one yield. So a rank looks at what its yields bring. After a few that let nobody run it
// sleeps, which lets anybody run, and the next time after one. After one that took a slice, the next waits
// sleep at once, twice as many each time.
type Turns struct {
	// For is how long a wait looks at most.
	For time.Duration
	// Crowded says that ranks take turns on processors. Else a yield that lets nobody run
	// means that this rank has its processor for itself, and may go on looking.
	Crowded bool
	// Vain is how many yields that let nobody run are enough: the more, the dearer the sleep is.
	Vain int
	// Shared, unless nil, hears that another process had a turn on this rank's processor
	// although there is one for each rank.
	Shared func()

	waits   int
	untimed bool // the next yield is
	// began and last are when this wait began, and when its last yield ended; 0 before the first
	// that is timed.
	began, last time.Duration
	vain        int  // yields of this wait that let nobody run
	futile      bool // the last wait with such yields ended because of them
	skip        int  // waits that will sleep at once
	next        int  // how many, after the next slice that is lost
}

const (
	// slice is longer than the turn of a rank that moves a short message: a stranger had the processor.
	slice = time.Millisecond
	// skipMin and skipMax bound how many waits sleep at once.
	skipMin, skipMax = 16, 4096
	// timeEvery is one in how many waits has its first yield timed while all goes well. Most waits
	// end after one, and a clock costs 3 % of a short collective where ranks take turns.
	timeEvery = 16
)

// looking is how many goroutines of this process look and give way.
var looking atomic.Int32

// Begin begins to look, until End. False means that the rank should sleep at once.
func (t *Turns) Begin() (look bool) {
	looking.Add(1)
	if t.skip > 0 {
		t.skip--
		return false
	}
	t.waits++
	t.untimed = !t.futile && t.next <= skipMin && t.waits%timeEvery != 0
	t.vain, t.next, t.began = 0, max(t.next-1, skipMin), 0
	return true
}

// End ends what Begin began: the rank has what it waited for, or sleeps now.
func (t *Turns) End() { looking.Add(-1) }

// GiveWay lets others run. It answers whether to look again; if not, the rank should look once
// more and sleep.
func (t *Turns) GiveWay() (again bool) {
	if !t.untimed && t.began == 0 {
		t.began = now()
		t.last = t.began
	}
	together := looking.Load() > 1 // ranks that are goroutines of this process
	if together {
		runtime.Gosched()
	}
	yield()
	if t.untimed {
		t.untimed = false
		return true
	}
	then := t.last
	t.last = now()
	return t.judge(t.last-then, together)
}

// judge answers whether to look again after a yield that took so long.
func (t *Turns) judge(took time.Duration, together bool) (again bool) {
	switch {
	case together: // the time was theirs; and who sleeps in the system keeps them waiting
	case took > slice:
		t.skip, t.next = t.next, min(2*t.next, skipMax)
		return false
	case !t.Crowded:
		if t.Shared != nil && took > turn() {
			t.Shared()
			t.last = now()
		}
	case took > turn():
		t.futile = false
	default:
		if t.vain++; t.futile || t.vain >= t.Vain {
			t.futile = true
			return false
		}
	}
	return t.last-t.began < t.For
}

// Worked says that this rank used the time since the last yield itself.
func (t *Turns) Worked() {
	if t.began != 0 {
		t.last = now()
	}
}

// turn is the least that a yield takes when another process ran. One that let nobody run costs
// little more than any other system call, and that differs tenfold between machines.
var turn = sync.OnceValue(func() time.Duration {
	least := time.Hour
	for range 20 {
		start := now()
		anyCall()
		least = min(least, now()-start)
	}
	return 300*time.Nanosecond + 3*least
})

// now is the time since the program began. It costs half as much as time.Now, which reads two clocks.
func now() time.Duration { return time.Since(began) }

var began = time.Now()
