//go:build linux && cgo

package verbs

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/transport"
)

// Poll makes progress without blocking, stores completions in done and returns their number.
func (t *verbsTransport) Poll(done []transport.Completion) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if !t.closed && !t.done.Ready() {
		t.progress()
	}
	return t.done.Take(done), nil
}

// controlPollInterval is the number of CQ polls per poll of the control transport, which needs
// system calls.
const controlPollInterval = 64

// progress polls the CQs and, periodically, the control transport. It reports whether it found any
// work, in which case there may be more. The caller must hold t.mu.
func (t *verbsTransport) progress() bool {
	if fatal := t.fatalErr.Load(); fatal != nil {
		for _, c := range t.conns {
			c.fail("use", fmt.Errorf("%w: %w", transport.ErrPeerLost, *fatal))
		}
		return false // nothing is left to poll
	}

	busy, err := t.pollCQs()
	if err != nil {
		t.setFatalErr(err)
		return true // the next call fails the connections
	}

	// Fail a draining or silent connection only when the CQs are empty. Until then, they may hold the peer's
	// last messages, or a completion that proves to the watchdog that the QP works.
	if !busy && t.draining {
		t.failDrainingConns()
	}
	if !busy && t.watchdog.due.Load() {
		t.checkSendQueues()
	}

	// Handshakes advance only through the control transport, so poll it every time while there are any.
	t.pollsSinceControl++
	if t.connecting > 0 || t.pollsSinceControl >= controlPollInterval {
		t.pollsSinceControl = 0
		controlBusy := t.pollControl()
		return busy || controlBusy
	}
	return busy
}

// pollCQs processes one batch of completions from each CQ, and reports whether there were any.
func (t *verbsTransport) pollCQs() (bool, error) {
	total := 0
	for _, r := range t.rails {
		for _, cq := range r.cqs {
			n, err := cq.Poll(t.wcs[:])
			if err != nil {
				return false, err
			}
			for i := range n {
				wc := &t.wcs[i]
				t.conns[connIndexOf(wc.ID)].handleWC(wc)
			}
			total += n
		}
	}
	return total > 0, nil
}

// failDrainingConns applies the deferred errors of the connections.
func (t *verbsTransport) failDrainingConns() {
	t.draining = false
	for _, c := range t.conns {
		if c.deferredErr != nil {
			c.fail("use", c.deferredErr)
		}
	}
}

// pollControl processes handshake messages and disconnects on the control transport. It reports
// whether there were any.
func (t *verbsTransport) pollControl() bool {
	t.retryStalled()

	n, err := t.control.Poll(t.controlDone[:])
	if err != nil {
		t.setFatalErr(err)
		return true // the next call of progress fails the connections
	}
	if n == 0 {
		return false
	}

	for i := range n {
		done := &t.controlDone[i]
		t.conns[connIndexOf(done.ID)].handleControl(done)
	}
	t.pollControlNextTime() // the handlers may have posted requests
	return true
}

// pollControlNextTime makes the next call of progress poll the control transport.
func (t *verbsTransport) pollControlNextTime() {
	t.pollsSinceControl = controlPollInterval
}

// setFatalErr makes the next poll fail all connections with err. It is safe for concurrent use.
func (t *verbsTransport) setFatalErr(err error) {
	t.fatalErr.CompareAndSwap(nil, &err)
	t.Wake()
}

// Wait blocks until Poll may make progress, Wake is called or ctx is done. It spins briefly and
// then sleeps on the control transport, which completion events wake up.
func (t *verbsTransport) Wait(ctx context.Context) error {
	done, err := t.spin(ctx)
	if done {
		return err
	}
	return t.Sleep(ctx)
}

// Wake makes the current or next Wait return.
func (t *verbsTransport) Wake() {
	t.woken.Store(true)
	t.control.Wake()
}

// consumeWake reports whether Wake has been called, and resets that state.
func (t *verbsTransport) consumeWake() bool {
	// Load first, because it is cheaper than Swap in a spin loop.
	return t.woken.Load() && t.woken.Swap(false)
}

// pollsBeforeYield is the number of polls before Wait starts to yield the CPU, unless the host is
// oversubscribed.
const pollsBeforeYield = 8

// spin polls until the spin budget is used up, yielding the CPU to other ranks or to a software
// device such as Soft-RoCE. done reports whether Wait should return err instead of sleeping.
func (t *verbsTransport) spin(ctx context.Context) (done bool, err error) {
	defer t.spinner.End()
	keepSpinning := t.spinner.Begin()

	for polls := 1; ; polls++ {
		if t.consumeWake() {
			return true, ctx.Err()
		}
		ready, _, err := t.pollOnce()
		if ready || err != nil {
			return true, err
		}
		if !keepSpinning {
			return false, nil
		}

		if t.spinner.Oversubscribed || polls > pollsBeforeYield {
			t.spinner.ExcludeWork()
			keepSpinning = t.spinner.Yield()
		}
	}
}

// spinDuration returns how long Wait spins for a port of the given rate in Gbit/s. That is
// extension.SpinDuration, or on a slow port the time to transfer 4 MiB, which covers a few sub-chunks in each
// direction.
func spinDuration(rate float64) time.Duration {
	if rate <= 0 {
		return extension.SpinDuration
	}

	const bits = 8 * (4 << 20)
	transferTime := time.Duration(bits / rate) // bits / (Gbit/s) = ns
	return max(extension.SpinDuration, transferTime)
}

// Sleep is like Wait but does not spin. It is for callers that have their own spin loop.
func (t *verbsTransport) Sleep(ctx context.Context) error {
	// A CQ raises an event only for a completion that arrives after the CQ was armed. Therefore arm the CQs
	// first, and then poll them until they are empty. In the opposite order, a completion could arrive between
	// the two steps, and nothing would end the sleep.
	if err := t.arm(); err != nil {
		return t.opError("wait", noPeer, err)
	}
	for {
		ready, busy, err := t.pollOnce()
		if ready || err != nil {
			return err
		}
		if !busy {
			break
		}
	}

	// If Close has ended the sleep, return as for any wakeup. The caller can then take the completions
	// of the failed requests, and a later Wait returns ErrClosed.
	err := t.sleepOnControl(ctx)
	if err != nil && !errors.Is(err, transport.ErrClosed) {
		return err
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.pollControlNextTime() // the wakeup may be for a control message
	t.woken.Store(false)    // this return answers any Wake so far
	return ctx.Err()
}

// sleepOnControl blocks until the control transport has work or is woken up. When a CQ raises an event, the
// watcher of its rail wakes up the control transport. This one wait therefore covers both the control
// connections and the QPs.
func (t *verbsTransport) sleepOnControl(ctx context.Context) error {
	if s, ok := t.control.(extension.Sleeper); ok {
		return s.Sleep(ctx)
	}
	return t.control.Wait(ctx)
}

// arm requests an event for the next completion on every CQ.
func (t *verbsTransport) arm() error {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.pollControlNextTime() // also poll the control transport before sleeping
	for _, r := range t.rails {
		for _, cq := range r.cqs {
			if err := cq.Arm(); err != nil {
				return err
			}
		}
	}
	return nil
}

// pollOnce makes progress. It reports whether completions are ready and whether more work may be
// pending.
func (t *verbsTransport) pollOnce() (ready, busy bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.done.Ready() {
		return true, false, nil
	}
	if t.closed {
		return false, false, t.opError("wait", noPeer, transport.ErrClosed)
	}

	busy = t.progress()
	return t.done.Ready(), busy, nil
}
