package rdzv

import (
	"math"
	"runtime"
	"sync/atomic"
	"time"
)

const (
	// checksPerDeadline is the number of checks within the time in which a busy process must begin to send
	// pulses. For a client, that time is half the TTL. For a server, it is the quarter of the TTL for which a
	// client waits for an answer.
	checksPerDeadline = 16
	// minCheckInterval is the scheduler's time slice.
	minCheckInterval = 10 * time.Millisecond
	// longestTurn is the time after which the scheduler has preempted any goroutine.
	longestTurn = 2 * minCheckInterval
	// calmChecks is the number of checks that a calm process skips; see busyDetector. Together they last as long
	// as one tick of keepAlive. Each tick postpones the checks again, so the timers of a calm client never fire.
	calmChecks = 4
)

// busyDetector calls a function periodically while this process is busy. To find out, one check yields, which
// puts its goroutine at the back of the run queue. If that goroutine has not run again by the next check, the
// process is busy.
//
// The goroutine of a check can itself end up in the run queue, if another timer fires in the same time slice
// and takes its place. A single timer would then stop the checks for a whole round of the scheduler. Each
// check therefore sets many timers, one interval apart, and the first of them that gets to run sets them all
// again. There are no locks, because a delayed check could be holding one.
//
// A process is calm if it has too few goroutines to be busy for long. It then checks less often, because
// the wakeups of many waiting ranks would slow down the others on their host.
type busyDetector struct {
	whileBusy func(interval time.Duration)
	created   time.Time
	timers    [2 * checksPerDeadline]*time.Timer
	interval  atomic.Int64 // between checks, in nanoseconds
	queuedAt  atomic.Int64 // when the waiting check yielded, in nanoseconds since created; 0 if none waits
	stopped   atomic.Bool
}

// newBusyDetector starts a detector. deadline is the time for which peers tolerate silence. whileBusy
// must not block, and may be called concurrently.
func newBusyDetector(deadline time.Duration, whileBusy func(interval time.Duration)) *busyDetector {
	d := &busyDetector{whileBusy: whileBusy, created: time.Now()}
	for i := range d.timers {
		d.timers[i] = time.AfterFunc(math.MaxInt64, d.check)
	}
	d.interval.Store(math.MaxInt64)
	d.shortenDeadline(deadline)
	return d
}

// shortenDeadline makes the checks frequent enough for deadline too.
func (d *busyDetector) shortenDeadline(deadline time.Duration) {
	interval := int64(max(deadline/checksPerDeadline, minCheckInterval))
	for current := d.interval.Load(); interval < current; current = d.interval.Load() {
		if d.interval.CompareAndSwap(current, interval) {
			d.schedule()
		}
	}
}

// isCalm reports whether a round of the scheduler would be shorter than the skipped checks, even if all
// goroutines were runnable on one P.
func (d *busyDetector) isCalm() bool {
	longestRound := time.Duration(runtime.NumGoroutine()) * longestTurn
	return longestRound < calmChecks*time.Duration(d.interval.Load())
}

// schedule restarts all timers.
func (d *busyDetector) schedule() {
	first := 1
	if d.isCalm() {
		first += calmChecks
	}

	interval := time.Duration(d.interval.Load())
	for i, timer := range d.timers {
		timer.Reset(time.Duration(first+i) * interval)
	}
}

// postpone delays the next check if the process is calm. A goroutine that is awake anyway calls it to save
// the process a separate wakeup.
func (d *busyDetector) postpone() {
	if !d.stopped.Load() && d.isCalm() {
		d.schedule()
	}
}

func (d *busyDetector) check() {
	if d.stopped.Load() {
		return
	}
	d.schedule()

	now := int64(time.Since(d.created))
	if d.queuedAt.CompareAndSwap(0, now) {
		runtime.Gosched()
		d.queuedAt.Store(0)
		return
	}

	// After a suspension, several checks run at the same time although the process is not busy.
	interval := d.interval.Load()
	queuedAt := d.queuedAt.Load()
	if queuedAt != 0 && now-queuedAt > interval/2 {
		d.whileBusy(time.Duration(interval))
	}
}

func (d *busyDetector) stop() {
	d.stopped.Store(true) // for timers that a running check restarts
	for _, timer := range d.timers {
		timer.Stop()
	}
}
