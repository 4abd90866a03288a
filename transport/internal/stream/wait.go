//go:build unix

package stream

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/transport"
)

// waiter blocks the owner in poll(2). The wakeup descriptor is opened on first use, so a Transport
// that never sleeps does not need one.
type waiter struct {
	mu         sync.Mutex // keeps wake from racing with close
	closed     bool
	wakeup     *wakeupFD // nil before the first sleep
	asleep     atomic.Bool
	sleep      sync.Mutex // held during poll(2), so that close waits for it
	fds        []unix.PollFd
	ctxWatcher ContextWatcher
	drainBuf   [16]byte
}

// wakeupFD interrupts poll(2). It is an eventfd (read == write) or a pipe.
type wakeupFD struct{ read, write int }

// open creates the wakeup descriptor if necessary.
func (w *waiter) open() error {
	if w.wakeup != nil {
		return nil
	}
	read, write, err := openWakeupFD()
	if err != nil {
		return fmt.Errorf("open wakeup descriptor (check ulimit -n): %w", err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.wakeup = &wakeupFD{read, write}
	return nil
}

func (w *waiter) wake() {
	if !w.asleep.Load() {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.closed {
		// EAGAIN is harmless: a full descriptor is already readable.
		unix.Write(w.wakeup.write, []byte{1, 0, 0, 0, 0, 0, 0, 0})
	}
}

func (w *waiter) close() {
	w.sleep.Lock()
	defer w.sleep.Unlock()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed = true
	w.ctxWatcher.Stop()
	if w.wakeup == nil {
		return
	}
	unix.Close(w.wakeup.read)
	if w.wakeup.write != w.wakeup.read {
		unix.Close(w.wakeup.write)
	}
}

// pollsBeforeYield is the number of polls before Wait starts to yield the CPU, unless the host is
// oversubscribed.
const pollsBeforeYield = 4

// Wait blocks until Poll may make progress, Wake is called or ctx is done. It spins briefly before
// it sleeps.
func (t *Transport) Wait(ctx context.Context) error {
	if done, err := t.spin(ctx); done {
		return err
	}
	return t.Sleep(ctx)
}

// spin polls until the spin budget is used up. done reports whether Wait should return err instead
// of sleeping.
func (t *Transport) spin(ctx context.Context) (done bool, err error) {
	if t.remote.Load() {
		t.spinner.MaxSpin = t.reserveSpin()
		defer t.refundSpin(time.Now())
	}
	defer t.spinner.End()
	again := t.spinner.Begin() && t.spinner.MaxSpin > 0
	if again && t.spinner.Oversubscribed { // the caller has just polled, so yield first
		again = t.spinner.Yield()
	}
	for n := 1; ; n++ {
		if t.woken.Load() && t.woken.Swap(false) {
			return true, ctx.Err()
		}
		ready, closed := t.pollOnce()
		if ready {
			return true, nil
		}
		if closed {
			return true, t.OpError("wait", -1, transport.ErrClosed)
		}
		if !again {
			return false, nil
		}
		if t.spinner.Oversubscribed || n > pollsBeforeYield {
			t.spinner.ExcludeWork()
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
	t.budget.refund(max(0, t.spinner.MaxSpin-time.Since(start)))
}

// pollOnce makes progress. It reports whether completions are ready or a link advanced, and whether
// t is closed.
func (t *Transport) pollOnce() (ready, closed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return t.done.Ready(), true
	}
	polls := 1
	if t.cfg.OpenLink != nil && !t.spinner.Oversubscribed {
		polls += linkPolls / max(1, len(t.conns))
	}
	for range polls {
		if t.progress() || t.done.Ready() {
			return true, false
		}
	}
	return false, false
}

// linkPolls is the number of polls of a link that take about as long as one poll of a socket.
const linkPolls = 32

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
	if !t.buildPollSet() {
		return ctx.Err()
	}
	if t.cfg.OpenLink != nil {
		defer t.cancelWakeups()
		if !t.requestWakeups() {
			return ctx.Err()
		}
	}
	w.asleep.Store(true)
	defer w.asleep.Store(false)
	if ctx.Err() != nil || t.woken.Load() {
		t.woken.Store(false)
		return ctx.Err()
	}
	if _, err := unix.Poll(w.fds, t.pollTimeout()); err != nil && err != unix.EINTR {
		return t.OpError("wait", -1, err)
	}
	t.MoveToHomeCPU()
	t.failStalledPeers()
	if w.fds[0].Revents != 0 {
		for n := len(w.drainBuf); n == len(w.drainBuf); {
			n, _ = unix.Read(w.wakeup.read, w.drainBuf[:])
		}
		t.woken.Store(false)
	}
	return ctx.Err()
}

// ContextWatcher calls Wake when a context is done. Watching the same context repeatedly reuses the
// registration and does not allocate. It is not safe for concurrent use.
type ContextWatcher struct {
	Wake func()
	done <-chan struct{} // Done channel of the watched context
	stop func() bool
}

// Watch replaces the watched context with ctx. It ignores contexts that cannot be canceled.
func (w *ContextWatcher) Watch(ctx context.Context) {
	if ctx.Done() == w.done || ctx.Done() == nil {
		return
	}
	w.Stop()
	w.done, w.stop = ctx.Done(), context.AfterFunc(ctx, w.Wake)
}

// Stop stops watching the current context.
func (w *ContextWatcher) Stop() {
	if w.stop != nil {
		w.stop()
	}
	w.done, w.stop = nil, nil
}

// buildPollSet fills t.waiter.fds with the wakeup descriptor and the sockets that have outstanding
// requests. It returns false if TLS may have buffered input, which poll(2) would not report.
func (t *Transport) buildPollSet() (maySleep bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	w := &t.waiter
	w.fds = append(w.fds[:0], unix.PollFd{Fd: int32(w.wakeup.read), Events: unix.POLLIN})
	for _, c := range t.conns {
		var events int16
		if c.recvs.n > 0 {
			if c.tls != nil && !c.tls.starved {
				return false
			}
			events |= unix.POLLIN
		}
		if c.sends.n > 0 {
			events |= unix.POLLOUT
		}
		if events != 0 && c.link != nil {
			events = unix.POLLIN
		}
		if events != 0 && c.fd >= 0 {
			w.fds = append(w.fds, unix.PollFd{Fd: int32(c.fd), Events: events})
		}
	}
	return true
}
