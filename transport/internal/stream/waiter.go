//go:build unix

package stream

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// waiter holds what the owner needs to block in poll(2), and lets other goroutines interrupt it.
//
//	awake -- Sleep sets asleep --> asleep -- socket event, wake or timeout --> awake
//	  +----- close, which waits for a running Sleep to return --> closed
//
// Wake sets Transport.woken and then reads asleep. Sleep sets asleep and then reads woken. At least one
// of them sees the other's write, so no wakeup is lost, and waking an owner that is awake needs no
// system call.
//
// The wakeup descriptor is opened on first use, so a Transport that never sleeps does not need one.
type waiter struct {
	// closed and wakeup are written with both sleep and mu held, so either suffices to read them.
	mu     sync.Mutex // keeps wake from racing with close
	closed bool
	wakeup *wakeupFD // nil before the first sleep
	asleep atomic.Bool

	sleep      sync.Mutex    // held by Sleep, so that close waits for it; guards the rest
	fds        []unix.PollFd // the wakeup descriptor, followed by sockets
	ctxWatcher ContextWatcher
	drainBuf   [16]byte

	releaseSpinwait func() // from spinwait.Retain
}

// wakeupFD interrupts poll(2). It is an eventfd (read == write) or a pipe.
type wakeupFD struct{ read, write int }

// open creates the wakeup descriptor if necessary. The caller must hold w.sleep.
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
	w.wakeup = &wakeupFD{read: read, write: write}
	return nil
}

// sockets returns the poll set without the wakeup descriptor.
func (w *waiter) sockets() []unix.PollFd { return w.fds[1:] }

// wake interrupts poll(2) if the owner is asleep. It is safe for concurrent use.
func (w *waiter) wake() {
	if !w.asleep.Load() {
		return
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.closed {
		// An eventfd takes a 64-bit increment. EAGAIN is harmless: a full descriptor is already readable.
		unix.Write(w.wakeup.write, []byte{1, 0, 0, 0, 0, 0, 0, 0})
	}
}

// drainWakeups empties the wakeup descriptor, so that it does not end the next sleep.
func (w *waiter) drainWakeups() {
	for {
		n, _ := unix.Read(w.wakeup.read, w.drainBuf[:])
		if n < len(w.drainBuf) {
			return
		}
	}
}

// close waits for Sleep to return and closes the wakeup descriptor. Call Transport.Wake first.
func (w *waiter) close() {
	w.sleep.Lock()
	defer w.sleep.Unlock()
	w.mu.Lock()
	defer w.mu.Unlock()

	w.closed = true
	w.ctxWatcher.Stop()
	w.releaseSpinwait()
	if w.wakeup == nil {
		return
	}

	unix.Close(w.wakeup.read)
	if w.wakeup.write != w.wakeup.read {
		unix.Close(w.wakeup.write)
	}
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
	done := ctx.Done()
	if done == nil || done == w.done {
		return
	}

	w.Stop()
	w.done = done
	w.stop = context.AfterFunc(ctx, w.Wake)
}

// Stop stops watching the current context.
func (w *ContextWatcher) Stop() {
	if w.stop != nil {
		w.stop()
	}
	w.done = nil
	w.stop = nil
}
