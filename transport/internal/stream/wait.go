package stream

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/transport"
)

// waiter puts the owner to sleep in poll(2). A bell wakes it: it is opened for the first sleep, so
// that a Transport that never sleeps has no descriptor of its own.
type waiter struct {
	mu         sync.Mutex // guards the bell against close
	closed     bool
	wakeup     *wakeupFD // nil before the first sleep
	asleep     atomic.Bool
	sleep      sync.Mutex // held during poll(2): close waits for it
	fds        []unix.PollFd
	ctxWatcher ContextWatcher // wakes the waiter
	drainBuf   [16]byte
}

// wakeupFD is one descriptor, or the two of a pipe.
type wakeupFD struct{ read, write int }

// open makes the bell if there is none.
func (w *waiter) open() error {
	if w.wakeup != nil {
		return nil
	}
	read, write, err := openWakeupFD()
	if err != nil {
		return fmt.Errorf("descriptor to be woken by (ulimit -n?): %w", err)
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
		unix.Write(w.wakeup.write, []byte{1, 0, 0, 0, 0, 0, 0, 0}) // one that is full wakes as well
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

// pollsBeforeYield is how often Wait looks before it gives way for the first time, where
// every rank may have a processor of its own.
const pollsBeforeYield = 4

// Wait looks for transport.LookFor, as far as that pays, and then sleeps.
func (t *Transport) Wait(ctx context.Context) error {
	if done, err := t.spin(ctx); done {
		return err
	}
	return t.Sleep(ctx)
}

// spin looks for as long as that pays, or until Wait should return.
func (t *Transport) spin(ctx context.Context) (done bool, err error) {
	defer t.spinner.End()
	again := t.spinner.Begin()
	if again && t.spinner.Oversubscribed { // the caller has just looked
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

// pollOnce makes progress and says whether there is something to poll.
func (t *Transport) pollOnce() (ready, closed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.closed {
		t.progress()
	}
	return t.done.Ready(), t.closed
}

// Sleep sleeps until a connection can make progress, Wake, or the end of ctx. It is
// for owners that have just polled everything, and have looked for long enough.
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
	t.buildPollSet()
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

// ContextWatcher calls Wake at the end of a context. It keeps the last registration: a
// caller that passes the same context again pays nothing. One goroutine uses it at a
// time.
type ContextWatcher struct {
	Wake func()
	done <-chan struct{} // the Done of the context that is followed
	stop func() bool
}

// Watch follows ctx, and no other from now on.
func (f *ContextWatcher) Watch(ctx context.Context) {
	if ctx.Done() == f.done || ctx.Done() == nil {
		return
	}
	f.Stop()
	f.done, f.stop = ctx.Done(), context.AfterFunc(ctx, f.Wake)
}

// Stop follows nothing any more.
func (f *ContextWatcher) Stop() {
	if f.stop != nil {
		f.stop()
	}
	f.done, f.stop = nil, nil
}

// buildPollSet names the sockets and what is wanted of each.
func (t *Transport) buildPollSet() {
	t.mu.Lock()
	defer t.mu.Unlock()
	w := &t.waiter
	w.fds = append(w.fds[:0], unix.PollFd{Fd: int32(w.wakeup.read), Events: unix.POLLIN})
	for _, c := range t.conns {
		var events int16
		if c.recvs.n > 0 {
			events |= unix.POLLIN
		}
		if c.sends.n > 0 {
			events |= unix.POLLOUT
		}
		if events != 0 && c.fd >= 0 {
			w.fds = append(w.fds, unix.PollFd{Fd: int32(c.fd), Events: events})
		}
	}
}
