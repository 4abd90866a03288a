package inproc

import (
	"context"
	"runtime"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// spinPolls is the number of times that Wait and Await poll before sleeping. A poll and the
// following yield take about 100 ns on an idle CPU.
const spinPolls = 200

// Poll stores completions in done. On a modeled network it first delivers the messages that have
// arrived; otherwise delivery happens when requests are posted.
func (t *Transport) Poll(done []transport.Completion) (int, error) {
	if t.job.net.modeled() {
		t.progress(time.Now())
	}
	n := t.completions.take(done)
	if n == 0 && t.completions.ready.Load() == 0 && t.isClosed() {
		return 0, opError("poll", -1, transport.ErrClosed)
	}
	return n, nil
}

// Wait blocks until a completion is available, Wake or Close is called, or ctx is done.
func (t *Transport) Wait(ctx context.Context) error {
	spin := spinPolls
	if t.job.net.modeled() {
		spin = 0 // virtual time advances only while all goroutines are blocked
	}
	for {
		if done, err := t.waitDone(ctx); done {
			return err
		}
		if spin > 0 {
			spin--
			runtime.Gosched()
			continue
		}
		t.sleep(ctx)
	}
}

// waitDone reports whether Wait should return, and its result.
func (t *Transport) waitDone(ctx context.Context) (bool, error) {
	if t.woken.Swap(false) || t.completions.ready.Load() > 0 {
		return true, nil
	}
	if err := ctx.Err(); err != nil {
		return true, err
	}
	if t.isClosed() {
		return true, opError("wait", -1, transport.ErrClosed)
	}
	return false, nil
}

// sleep blocks until the transport is signaled, a modeled message arrives or ctx is done.
func (t *Transport) sleep(ctx context.Context) {
	var arrival <-chan time.Time
	if at, ok := t.nextArrival(); ok {
		now := time.Now()
		if !at.After(now) {
			t.progress(now)
			return
		}
		arrival = t.startTimer(at.Sub(now))
		defer t.timer.Stop()
	}
	select {
	case <-t.completions.wake:
	case <-arrival:
	case <-ctx.Done():
	}
}

// startTimer sets the timer and returns its channel.
func (t *Transport) startTimer(d time.Duration) <-chan time.Time {
	if t.timer == nil {
		t.timer = time.NewTimer(d)
	} else {
		t.timer.Reset(d)
	}
	return t.timer.C
}

// progress delivers the messages that have arrived by now on all connections.
func (t *Transport) progress(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.conns {
		c.link.progress(now)
	}
}

// nextArrival returns the earliest arrival time of a matched message on any connection.
func (t *Transport) nextArrival() (at time.Time, ok bool) {
	if !t.job.net.modeled() {
		return time.Time{}, false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.conns {
		if d, found := c.link.nextArrival(); found && (!ok || d.Before(at)) {
			at, ok = d, true
		}
	}
	return at, ok
}
