package rdzv

import (
	"bytes"
	"math"
	"net"
	"runtime"
	"sync/atomic"
	"time"
)

// A process with thousands of runnable goroutines per P cannot answer in time: a goroutine that the
// network wakes, or that is preempted, waits for a whole round of the scheduler, which may exceed the
// TTL. Only one that a timer starts runs at once. Such a process therefore sends pulses from timers,
// which tell its peer that it is alive but behind (docs/adr/membership.md).
//
// Sending a pulse must not take a lock, not even that of the TLS connection, because the goroutine that holds
// the lock may be waiting for its turn too. A pulse is therefore a single byte that is written to the socket
// underneath TLS, and may appear anywhere in the stream. If that byte occurs in the data, it is escaped as in
// PPP (RFC 1662, section 4.2).
const (
	pulseByte  = 0xff
	escapeByte = 0xfe
	escapeMask = 0x20
)

// pulseConn is a connection that also carries pulses. Any number of goroutines may call pulse while
// one reads and one writes.
type pulseConn struct {
	net.Conn
	created   time.Time
	lastPulse atomic.Int64 // when one was sent, in nanoseconds since created

	// Used only by the reader.
	onPulse func()
	escaped bool // the last byte of data was escapeByte
}

func newPulseConn(conn net.Conn) *pulseConn {
	return &pulseConn{Conn: conn, created: time.Now(), onPulse: ignoreProgress}
}

// Write writes p in escaped form.
func (c *pulseConn) Write(p []byte) (int, error) {
	if _, err := c.Conn.Write(escape(p)); err != nil {
		return 0, err
	}
	return len(p), nil
}

func escape(p []byte) []byte {
	special := bytes.Count(p, []byte{pulseByte}) + bytes.Count(p, []byte{escapeByte})
	if special == 0 {
		return p
	}

	escaped := make([]byte, 0, len(p)+special)
	for _, b := range p {
		if b == pulseByte || b == escapeByte {
			escaped = append(escaped, escapeByte, b^escapeMask)
		} else {
			escaped = append(escaped, b)
		}
	}
	return escaped
}

// Read waits for data, and calls onPulse for the pulses that arrive meanwhile.
func (c *pulseConn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		if bytes.IndexByte(p[:n], pulseByte) >= 0 {
			c.onPulse()
		}

		n = c.unescape(p[:n])
		if n > 0 || err != nil || len(p) == 0 {
			return n, err
		}
	}
}

// unescape decodes p in place, drops its pulses, and returns the new length.
func (c *pulseConn) unescape(p []byte) int {
	n := 0
	for _, b := range p {
		switch {
		case b == pulseByte:
			continue
		case c.escaped:
			c.escaped = false
			b ^= escapeMask
		case b == escapeByte:
			c.escaped = true
			continue
		}
		p[n] = b
		n++
	}
	return n
}

// pulse sends a pulse, unless it has sent one within the given time.
func (c *pulseConn) pulse(unlessWithin time.Duration) {
	now := time.Since(c.created)
	if now-time.Duration(c.lastPulse.Load()) < unlessWithin {
		return
	}
	writePulse(c.Conn)
	c.lastPulse.Store(int64(now))
}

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
