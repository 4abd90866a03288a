package inproc

import (
	"context"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/transport"
)

// spinPolls is the number of times that Wait and Await poll before sleeping. A poll and the
// following yield take about 100 ns on an idle CPU.
const spinPolls = 200

// Poll stores completions in done. On a modeled network it first delivers the messages that have
// arrived; otherwise delivery happens when requests are posted.
func (t *inprocTransport) Poll(done []transport.Completion) (int, error) {
	if t.job.net.modeled() {
		t.progress(time.Now())
	}

	n := t.completions.take(done)
	if n > 0 {
		return n, nil
	}

	// A closed transport reports ErrClosed only after all its completions have been polled. n == 0 does not show
	// that, because done may be empty.
	if t.completions.ready.Load() == 0 && t.isClosed() {
		return 0, opError("poll", noPeer, transport.ErrClosed)
	}
	return 0, nil
}

// Wait blocks until a completion is available, Wake or Close is called, or ctx is done.
func (t *inprocTransport) Wait(ctx context.Context) error {
	spinsLeft := spinPolls
	if t.job.net.modeled() {
		spinsLeft = 0 // virtual time advances only while all goroutines are blocked
	}

	for {
		done, err := t.waitDone(ctx)
		if done {
			return err
		}

		if spinsLeft > 0 {
			spinsLeft--
			spinwait.Gosched()
		} else {
			t.sleep(ctx)
		}
	}
}

// waitDone reports whether Wait should return, and its result. It consumes a pending Wake.
func (t *inprocTransport) waitDone(ctx context.Context) (bool, error) {
	woken := t.woken.Swap(false)
	if woken || t.completions.ready.Load() > 0 {
		return true, nil
	}
	if err := ctx.Err(); err != nil {
		return true, err
	}
	if t.isClosed() {
		return true, opError("wait", noPeer, transport.ErrClosed)
	}
	return false, nil
}

// sleep blocks until the transport is signaled, a modeled message arrives or ctx is done. If a
// message is already due, it delivers it instead.
func (t *inprocTransport) sleep(ctx context.Context) {
	var arrival <-chan time.Time // stays nil, and so never fires, if no message is in transit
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
	case <-arrival: // the next sleep or Poll delivers the message
	case <-ctx.Done():
	}
}

// startTimer sets the timer and returns its channel.
func (t *inprocTransport) startTimer(d time.Duration) <-chan time.Time {
	if t.timer == nil {
		t.timer = time.NewTimer(d)
	} else {
		t.timer.Reset(d)
	}
	return t.timer.C
}

// progress delivers the messages that have arrived by now on all connections.
func (t *inprocTransport) progress(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.conns {
		c.duplex.progress(now)
	}
}

// nextArrival returns the earliest arrival time of a matched message on any connection.
func (t *inprocTransport) nextArrival() (earliest time.Time, found bool) {
	if !t.job.net.modeled() {
		return time.Time{}, false
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.conns {
		arrival, ok := c.duplex.nextArrival()
		if !ok {
			continue
		}
		if !found || arrival.Before(earliest) {
			earliest = arrival
			found = true
		}
	}
	return earliest, found
}
