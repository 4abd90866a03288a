package transporttest

import (
	"context"
	"errors"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// pause is long enough for a waiting rank to stop spinning and sleep.
const pause = 30 * time.Millisecond

// waitFor alternates Poll and Wait until done returns true.
func (r *rank) waitFor(ctx context.Context, done func() bool) error {
	for {
		if r.poll(); done() {
			return nil
		}
		if err := r.tr.Wait(ctx); err != nil {
			return err
		}
	}
}

// waitAsync runs waitFor with a timeout in a new goroutine, which owns r until it sends the result.
func (r *rank) waitAsync(limit time.Duration, done func() bool) <-chan error {
	ended := make(chan error, 1)
	go func() {
		defer close(ended) // poll may fail the test and end the goroutine
		ctx, cancel := context.WithTimeout(r.ctx, limit)
		defer cancel()
		ended <- r.waitFor(ctx, done)
	}()
	return ended
}

func checkWaitWakes(f *fixture) {
	a, b := f.pair()
	src, dst := a.filled(100, 1), b.region(100)

	op := b.recv(dst, 0, 100)
	asleep := b.waitAsync(testTimeout, func() bool { return op.done })
	time.Sleep(pause)
	send := a.send(src, 0, 100, 0, 0)
	if err := a.waitFor(f.ctx, func() bool { return send.done }); err != nil {
		f.Fatalf("the sender's Wait: %v", err)
	}
	if err := <-asleep; err != nil {
		f.Fatalf("the receiver's Wait did not return for a message: %v", err)
	}
	b.wantSuccess(op, 100)

	// The message arrives before Wait is called.
	op = b.recv(dst, 0, 100)
	send = a.send(src, 0, 100, 0, 0)
	for i := 0; i < 1000 && !send.done; i++ {
		a.poll()
	}
	time.Sleep(pause)
	sender := a.waitAsync(testTimeout, func() bool { return send.done })
	if err := b.waitFor(f.ctx, func() bool { return op.done }); err != nil {
		f.Fatalf("a Wait after the message arrived: %v", err)
	}
	if err := <-sender; err != nil {
		f.Fatalf("the sender's Wait: %v", err)
	}
}

func checkWaitSleeps(f *fixture) {
	a, b := f.pair()
	a.recv(a.region(1), 0, 1)
	b.poll()
	const idle = 300 * time.Millisecond
	ctx, cancel := context.WithTimeout(f.ctx, idle)
	defer cancel()
	before, ok := cpuTime()
	wakeups := 0
	for ; a.tr.Wait(ctx) == nil; wakeups++ { // spurious returns are allowed
	}
	after, _ := cpuTime()
	if wakeups > 1000 {
		f.Errorf("idle Wait returned %d times in %v", wakeups, idle)
	}
	if used := after - before; ok && used > idle/4 {
		f.Errorf("idle Wait of %v used %v of CPU time", idle, used)
	}
}

func checkWaitCancel(f *fixture) {
	a, _ := f.pair()
	a.recv(a.region(1), 0, 1)
	ctx, cancel := context.WithCancel(f.ctx)
	asleep := a.waitUntilError(ctx)
	time.Sleep(pause)
	cancel()
	f.wantReturn(asleep, "Wait after its context was canceled", context.Canceled)
	f.wantReturn(a.waitUntilError(ctx), "Wait on a canceled context", context.Canceled)

	ctx, cancel = context.WithTimeout(f.ctx, pause)
	defer cancel()
	f.wantReturn(a.waitUntilError(ctx), "Wait with a deadline", context.DeadlineExceeded)
}

// waitUntilError calls Wait in a new goroutine until it fails, and sends the error.
func (r *rank) waitUntilError(ctx context.Context) <-chan error {
	ended := make(chan error, 1)
	go func() {
		for {
			if err := r.tr.Wait(ctx); err != nil {
				ended <- err
				return
			}
		}
	}()
	return ended
}

// wantReturn checks that err delivers an error matching want within testTimeout.
func (f *fixture) wantReturn(err <-chan error, what string, want error) {
	f.Helper()
	select {
	case got := <-err:
		if !errors.Is(got, want) {
			f.Errorf("%s: got %v, want %v", what, got, want)
		}
	case <-time.After(testTimeout):
		f.Fatalf("%s: did not return", what)
	}
}

func checkWake(f *fixture) {
	a, _ := f.pair()
	a.recv(a.region(1), 0, 1)
	wait := func() <-chan error {
		ended := make(chan error, 1)
		go func() { ended <- a.tr.Wait(f.ctx) }()
		return ended
	}
	for range 3 {
		asleep := wait()
		time.Sleep(pause)
		go a.tr.Wake()
		f.wantReturn(asleep, "Wait that was woken", nil)

		a.tr.Wake()
		a.tr.Wake() // must not block
		f.wantReturn(wait(), "Wait after Wake", nil)
	}
}

func checkOneOwner(f *fixture) {
	a, b := f.pair()
	stop := make(chan struct{})
	noise := make(chan struct{})
	go func() {
		defer close(noise)
		for {
			select {
			case <-stop:
				return
			case <-time.After(100 * time.Microsecond):
				a.tr.Wake()
				b.tr.Wake()
			}
		}
	}()
	for range 20 {
		done := make(chan struct{})
		go func() { // a new owner
			defer close(done)
			src, dst := a.filled(1000, 1), b.region(1000)
			send, op := a.send(src, 0, 1000, 0, 0), b.recv(dst, 0, 1000)
			if !f.pollUntil(testTimeout, func() bool { return send.done && op.done }) {
				f.Errorf("message did not arrive after a change of owner")
			}
		}()
		<-done
	}
	close(stop)
	<-noise

	// Close while the owner is in Wait.
	op := a.recv(a.region(1), 0, 1)
	asleep := a.waitAsync(testTimeout, func() bool { return op.done })
	time.Sleep(pause)
	a.closed = true
	if err := a.tr.Close(); err != nil {
		f.Errorf("Close: %v", err)
	}
	if err := <-asleep; err != nil && !errors.Is(err, transport.ErrClosed) {
		f.Errorf("Wait during Close: %v", err)
	}
}
