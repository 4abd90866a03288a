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
	mu      sync.Mutex // guards the bell against close
	closed  bool
	bell    *bell // nil before the first sleep
	asleep  atomic.Bool
	sleep   sync.Mutex // held during poll(2): close waits for it
	fds     []unix.PollFd
	follow  Follower // wakes the waiter
	drained [16]byte
}

// bell is one descriptor, or the two of a pipe.
type bell struct{ read, write int }

// open makes the bell if there is none.
func (w *waiter) open() error {
	if w.bell != nil {
		return nil
	}
	read, write, err := newBell()
	if err != nil {
		return fmt.Errorf("descriptor to be woken by (ulimit -n?): %w", err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.bell = &bell{read, write}
	return nil
}

func (w *waiter) wake() {
	if !w.asleep.Load() {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.closed {
		unix.Write(w.bell.write, []byte{1, 0, 0, 0, 0, 0, 0, 0}) // one that is full wakes as well
	}
}

func (w *waiter) close() {
	w.sleep.Lock()
	defer w.sleep.Unlock()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed = true
	w.follow.Forget()
	if w.bell == nil {
		return
	}
	unix.Close(w.bell.read)
	if w.bell.write != w.bell.read {
		unix.Close(w.bell.write)
	}
}

// patient is how often Wait looks before it gives way for the first time, where
// every rank may have a processor of its own.
const patient = 4

// Wait looks for transport.LookFor, as far as that pays, and then sleeps.
func (t *Transport) Wait(ctx context.Context) error {
	if done, err := t.lookFor(ctx); done {
		return err
	}
	return t.Sleep(ctx)
}

// lookFor looks for as long as that pays, or until Wait should return.
func (t *Transport) lookFor(ctx context.Context) (done bool, err error) {
	defer t.turns.End()
	again := t.turns.Begin()
	if again && t.turns.Crowded { // the caller has just looked
		again = t.turns.GiveWay()
	}
	for n := 1; ; n++ {
		if t.woken.Load() && t.woken.Swap(false) {
			return true, ctx.Err()
		}
		ready, closed := t.look()
		if ready {
			return true, nil
		}
		if closed {
			return true, t.OpError("wait", -1, transport.ErrClosed)
		}
		if !again {
			return false, nil
		}
		if t.turns.Crowded || n > patient {
			t.turns.Worked()
			again = t.turns.GiveWay()
		}
	}
}

// look makes progress and says whether there is something to poll.
func (t *Transport) look() (ready, closed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.closed {
		t.progress()
	}
	return t.done.Any(), t.closed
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
	w.follow.Follow(ctx)
	t.listDescriptors()
	w.asleep.Store(true)
	defer w.asleep.Store(false)
	if ctx.Err() != nil || t.woken.Load() {
		t.woken.Store(false)
		return ctx.Err()
	}
	if _, err := unix.Poll(w.fds, t.patience()); err != nil && err != unix.EINTR {
		return t.OpError("wait", -1, err)
	}
	t.Spread()
	t.endSilent()
	if w.fds[0].Revents != 0 {
		for n := len(w.drained); n == len(w.drained); {
			n, _ = unix.Read(w.bell.read, w.drained[:])
		}
		t.woken.Store(false)
	}
	return ctx.Err()
}

// Follower calls Wake at the end of a context. It keeps the last registration: a
// caller that passes the same context again pays nothing. One goroutine uses it at a
// time.
type Follower struct {
	Wake   func()
	ends   <-chan struct{} // the Done of the context that is followed
	forget func() bool
}

// Follow follows ctx, and no other from now on.
func (f *Follower) Follow(ctx context.Context) {
	if ctx.Done() == f.ends || ctx.Done() == nil {
		return
	}
	f.Forget()
	f.ends, f.forget = ctx.Done(), context.AfterFunc(ctx, f.Wake)
}

// Forget follows nothing any more.
func (f *Follower) Forget() {
	if f.forget != nil {
		f.forget()
	}
	f.ends, f.forget = nil, nil
}

// listDescriptors names the sockets and what is wanted of each.
func (t *Transport) listDescriptors() {
	t.mu.Lock()
	defer t.mu.Unlock()
	w := &t.waiter
	w.fds = append(w.fds[:0], unix.PollFd{Fd: int32(w.bell.read), Events: unix.POLLIN})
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
