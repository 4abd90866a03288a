//go:build unix

package stream

import (
	"context"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/transport"
)

const (
	// pollsBeforeYield is the number of polls before Wait starts to yield the CPU, unless the host is
	// oversubscribed.
	pollsBeforeYield = 4
	// pipePolls is the number of polls of a pipe that take about as long as one poll of a socket.
	pipePolls = 32
)

// Wait blocks until Poll may make progress, Wake is called or ctx is done. It spins briefly before
// it sleeps:
//
//	poll -- pollsBeforeYield --> yield and poll -- the spinner says stop --> sleep in poll(2)
//
// An oversubscribed rank skips the first phase. A completion or Wake ends the wait in any phase, but
// ctx is watched only from the last phase on.
func (t *Transport) Wait(ctx context.Context) error {
	done, err := t.spin(ctx)
	if done {
		return err
	}
	return t.Sleep(ctx)
}

// spin polls until the spin budget is used up, and at least once. done reports whether Wait should
// return err instead of sleeping.
func (t *Transport) spin(ctx context.Context) (done bool, err error) {
	// Only ranks with a peer on another host have a budget; see spinBudget. The others keep the
	// MaxSpin that Open has set.
	if t.remote.Load() {
		t.spinner.MaxSpin = t.reserveSpin()
		start := time.Now()
		defer t.refundSpin(start)
	}

	worthSpinning := t.spinner.Begin()
	defer t.spinner.End()

	// again says whether another poll may follow the next one. When Spinner.Yield says to stop, the loop therefore
	// still polls one last time, as Yield requires.
	again := worthSpinning && t.spinner.MaxSpin > 0
	if again && t.spinner.Oversubscribed { // the caller has just polled, so yield first
		again = t.spinner.Yield()
	}

	for polls := 1; ; polls++ {
		if t.woken.Load() { // cheaper than an unconditional swap
			t.woken.Store(false)
			return true, ctx.Err() // the context watcher of an earlier Sleep also calls Wake
		}

		ready, closed := t.pollOnce()
		switch {
		case ready:
			return true, nil
		case closed:
			return true, t.OpError("wait", -1, transport.ErrClosed)
		case !again:
			return false, nil
		}

		if t.spinner.Oversubscribed || polls > pollsBeforeYield {
			t.spinner.ExcludeWork() // a slow poll must not look like another process running
			again = t.spinner.Yield()
		}
	}
}

// reserveSpin spends the remaining spin budget and returns it.
func (t *Transport) reserveSpin() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()

	d := t.budget.left()
	t.budget.spend(d)
	return d
}

// refundSpin returns the unused part of the reservation made at start.
func (t *Transport) refundSpin(start time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()

	unused := max(0, t.spinner.MaxSpin-time.Since(start))
	t.budget.refund(unused)
}

// pollOnce makes progress. It reports whether completions are ready or progress reported an advance, and
// whether t is closed.
func (t *Transport) pollOnce() (ready, closed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.closed {
		return t.done.Ready(), true
	}

	// Pipes are much cheaper to poll than sockets. Repeat, so that a call takes about as long.
	rounds := 1
	if t.cfg.OpenPipe != nil && !t.spinner.Oversubscribed {
		rounds += pipePolls / max(1, len(t.conns))
	}
	for range rounds {
		advanced := t.progress()
		if advanced || t.hasResult() {
			return true, false
		}
	}
	return false, false
}

// hasResult reports whether Poll would return a completion or an error. The caller must hold t.mu.
func (t *Transport) hasResult() bool { return t.done.Ready() || t.lostSends.Len() > 0 }

// Sleep is like Wait but does not spin. It is for callers that have their own spin loop and have
// just polled.
func (t *Transport) Sleep(ctx context.Context) error {
	w := &t.waiter
	w.sleep.Lock()
	defer w.sleep.Unlock()

	if w.closed {
		return t.OpError("wait", -1, transport.ErrClosed)
	}
	if err := w.open(); err != nil {
		return t.OpError("wait", -1, err)
	}
	w.ctxWatcher.Watch(ctx)

	if maySleep := t.buildPollSet(); !maySleep {
		// Return as after a spurious wakeup. The caller's next Poll reads the buffered input.
		return ctx.Err()
	}
	if t.cfg.OpenPipe != nil {
		defer t.cancelWakeups()
		if idle := t.requestWakeups(); !idle {
			return ctx.Err()
		}
	}

	// From here on, Wake writes to the wakeup descriptor. An earlier call has only set t.woken.
	w.asleep.Store(true)
	defer w.asleep.Store(false)
	if ctx.Err() != nil || t.woken.Load() {
		t.woken.Store(false)
		return ctx.Err()
	}
	_, err := t.spinner.Poll(w.fds, -1)
	if err != nil && err != unix.EINTR {
		return t.OpError("wait", -1, err)
	}

	// On a crowded host, the home CPU pays only in a collective in shared memory, for which all local ranks are busy.
	if !t.host.Oversubscribed() {
		t.MoveToHomeCPU()
	}
	if woken := w.fds[0].Revents != 0; woken { // fds[0] is the wakeup descriptor
		w.drainWakeups()
		t.woken.Store(false)
	}
	return ctx.Err()
}

// buildPollSet fills t.waiter.fds with the wakeup descriptor and the sockets that have outstanding
// requests. It returns false if there is something that poll(2) would not report: buffered input, the end
// of the input, or a completion by a worker.
func (t *Transport) buildPollSet() (maySleep bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.hasResult() {
		return false
	}

	w := &t.waiter
	w.fds = append(w.fds[:0], unix.PollFd{Fd: int32(w.wakeup.read), Events: unix.POLLIN})
	for _, c := range t.conns {
		if !c.busy() || c.released() {
			continue
		}
		if c.inputHasEnded() {
			return false
		}
		for _, s := range c.sockets {
			if s.awaitsInput() && s.mayHaveInput() {
				return false
			}
			if events := s.pollEvents(); events != 0 {
				w.fds = append(w.fds, unix.PollFd{Fd: int32(s.fd), Events: events})
			}
		}
	}
	t.workers.ownerAsleep = true
	t.notePoll()
	return true
}

// awaitsInput reports whether the owner would read the socket.
func (s *socket) awaitsInput() bool { return s.wantsInput() && !s.rx.claimed && !s.isBlocked() }

// mayHaveInput reports whether a receive might advance although the socket is empty.
func (s *socket) mayHaveInput() bool {
	return s.rx.state == unplaced || len(s.rx.buffered) > 0 || (s.tls != nil && !s.tls.starved)
}

// pollEvents returns the events on the socket that let the requests of a busy connection advance.
func (s *socket) pollEvents() int16 {
	if s.c.pipe != nil { // the peer sends a byte for either direction; see Pipe.RequestWakeup
		return unix.POLLIN
	}

	var events int16
	if s.awaitsInput() {
		events |= unix.POLLIN
	}
	if s.tx.frames.Len() > 0 && !s.tx.claimed {
		events |= unix.POLLOUT
	}
	return events
}
