package spinwait

import "time"

// A Pacer spaces the polls of something that cannot wake the caller, such as a GPU. The zero value is ready for
// a wait. It is not safe for concurrent use.
//
//	time waited        between two polls
//	up to minHold      nothing
//	up to maxBusyWait  other goroutines run
//	up to maxFineWait  other goroutines run; if there are none, the thread sleeps for fineInterval
//	longer             the goroutine sleeps for coarseInterval
//
// Go's scheduler runs timers only when it switches goroutines, and polls the network only if no goroutine is
// runnable. If goroutines with Pacers occupy all Ps, neither would happen. So whenever the clock reaches a
// multiple of parkInterval, all Pacers block briefly at the same time; see yieldAndPollNetwork.
type Pacer struct {
	// Readings of now.
	start   time.Duration // of the first Pause, or 0 before it
	holdEnd time.Duration // until then, Pause returns at once
	parkAt  time.Duration
}

const (
	// parkInterval is long enough that few events complete while a Pacer is parked.
	parkInterval = time.Millisecond
	// maxBusyWait is the time after which fineInterval adds less than 0.5% to a wait.
	maxBusyWait = 10 * time.Millisecond
	// fineInterval leaves time for the wakeup and a poll within 50 µs.
	fineInterval = 25 * time.Microsecond
	// After maxFineWait, coarseInterval adds no more than 0.02% to a wait.
	maxFineWait = 5 * time.Second
	// coarseInterval is the resolution of the runtime's timers in an idle process; see go.dev/issue/53824.
	coarseInterval = time.Millisecond
)

// Reset starts a new wait. Call it after any progress.
func (p *Pacer) Reset() { p.start = 0 }

// Pause follows a poll that has found nothing. Other goroutines may run, so the caller should hold no lock.
func (p *Pacer) Pause() {
	t := now()
	if p.start == 0 {
		p.start = t
		p.holdEnd = t + minHold
		p.parkAt = nextPark(t + parkInterval) // short waits never park
	}
	waited := t - p.start

	switch {
	case t < p.holdEnd:
	case waited > maxFineWait:
		time.Sleep(coarseInterval)
	case t >= p.parkAt:
		yieldAndPollNetwork()
		p.parkAt = nextPark(now())
	case anyRunnable():
		Gosched()
	default:
		if onlyP() { // nothing else runs the timers or polls the network
			yieldAndPollNetwork()
		}
		if waited > maxBusyWait {
			sleepThread(fineInterval)
		}
		p.holdEnd = t + minHold // anyRunnable takes the scheduler's lock
	}
}

// nextPark returns the first multiple of parkInterval after t.
func nextPark(t time.Duration) time.Duration { return t.Truncate(parkInterval) + parkInterval }
