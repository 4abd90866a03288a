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
func (k *rank) waitFor(ctx context.Context, done func() bool) error {
	for {
		if k.poll(); done() {
			return nil
		}
		if err := k.tr.Wait(ctx); err != nil {
			return err
		}
	}
}

// waitAsync runs waitFor with a timeout in a new goroutine, which owns k until it sends the result.
func (k *rank) waitAsync(limit time.Duration, done func() bool) <-chan error {
	ended := make(chan error, 1)
	go func() {
		defer close(ended) // poll may fail the test and end the goroutine
		ctx, cancel := context.WithTimeout(k.ctx, limit)
		defer cancel()
		ended <- k.waitFor(ctx, done)
	}()
	return ended
}

func checkWaitWakes(r *fixture) {
	a, b := r.pair()
	src, dst := a.filled(100, 1), b.region(100)

	t := b.recv(dst, 0, 100)
	asleep := b.waitAsync(testTimeout, func() bool { return t.done })
	time.Sleep(pause)
	s := a.send(src, 0, 100, 0, 0)
	if err := a.waitFor(r.ctx, func() bool { return s.done }); err != nil {
		r.Fatalf("the sender's Wait: %v", err)
	}
	if err := <-asleep; err != nil {
		r.Fatalf("the receiver's Wait did not return for a message: %v", err)
	}
	b.wantSuccess(t, 100)

	// The message arrives before Wait is called.
	t = b.recv(dst, 0, 100)
	s = a.send(src, 0, 100, 0, 0)
	for i := 0; i < 1000 && !s.done; i++ {
		a.poll()
	}
	time.Sleep(pause)
	sender := a.waitAsync(testTimeout, func() bool { return s.done })
	if err := b.waitFor(r.ctx, func() bool { return t.done }); err != nil {
		r.Fatalf("a Wait after the message arrived: %v", err)
	}
	if err := <-sender; err != nil {
		r.Fatalf("the sender's Wait: %v", err)
	}
}

func checkWaitSleeps(r *fixture) {
	a, b := r.pair()
	a.recv(a.region(1), 0, 1)
	b.poll()
	const idle = 300 * time.Millisecond
	ctx, cancel := context.WithTimeout(r.ctx, idle)
	defer cancel()
	before, ok := cpuTime()
	wakeups := 0
	for ; a.tr.Wait(ctx) == nil; wakeups++ { // spurious returns are allowed
	}
	after, _ := cpuTime()
	if wakeups > 1000 {
		r.Errorf("idle Wait returned %d times in %v", wakeups, idle)
	}
	if used := after - before; ok && used > idle/4 {
		r.Errorf("idle Wait of %v used %v of CPU time", idle, used)
	}
}

func checkWaitCancel(r *fixture) {
	a, _ := r.pair()
	a.recv(a.region(1), 0, 1)
	ctx, cancel := context.WithCancel(r.ctx)
	asleep := a.waitUntilError(ctx)
	time.Sleep(pause)
	cancel()
	r.wantReturn(asleep, "Wait after its context was canceled", context.Canceled)
	r.wantReturn(a.waitUntilError(ctx), "Wait on a canceled context", context.Canceled)

	ctx, cancel = context.WithTimeout(r.ctx, pause)
	defer cancel()
	r.wantReturn(a.waitUntilError(ctx), "Wait with a deadline", context.DeadlineExceeded)
}

// waitUntilError calls Wait in a new goroutine until it fails, and sends the error.
func (k *rank) waitUntilError(ctx context.Context) <-chan error {
	ended := make(chan error, 1)
	go func() {
		for {
			if err := k.tr.Wait(ctx); err != nil {
				ended <- err
				return
			}
		}
	}()
	return ended
}

// wantReturn checks that err delivers an error matching want within testTimeout.
func (r *fixture) wantReturn(err <-chan error, what string, want error) {
	r.Helper()
	select {
	case got := <-err:
		if !errors.Is(got, want) {
			r.Errorf("%s: got %v, want %v", what, got, want)
		}
	case <-time.After(testTimeout):
		r.Fatalf("%s: did not return", what)
	}
}

func checkWake(r *fixture) {
	a, _ := r.pair()
	a.recv(a.region(1), 0, 1)
	wait := func() <-chan error {
		ended := make(chan error, 1)
		go func() { ended <- a.tr.Wait(r.ctx) }()
		return ended
	}
	for range 3 {
		asleep := wait()
		time.Sleep(pause)
		go a.tr.Wake()
		r.wantReturn(asleep, "Wait that was woken", nil)

		a.tr.Wake()
		a.tr.Wake() // must not block
		r.wantReturn(wait(), "Wait after Wake", nil)
	}
}

func checkOneOwner(r *fixture) {
	a, b := r.pair()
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
			s, t := a.send(src, 0, 1000, 0, 0), b.recv(dst, 0, 1000)
			if !r.pollUntil(testTimeout, func() bool { return s.done && t.done }) {
				r.Errorf("message did not arrive after a change of owner")
			}
		}()
		<-done
	}
	close(stop)
	<-noise

	// Close while the owner is in Wait.
	t := a.recv(a.region(1), 0, 1)
	asleep := a.waitAsync(testTimeout, func() bool { return t.done })
	time.Sleep(pause)
	a.closed = true
	if err := a.tr.Close(); err != nil {
		r.Errorf("Close: %v", err)
	}
	if err := <-asleep; err != nil && !errors.Is(err, transport.ErrClosed) {
		r.Errorf("Wait during Close: %v", err)
	}
}
