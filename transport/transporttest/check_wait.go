package transporttest

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// pause is long enough for a waiting rank to stop spinning and sleep.
const pause = 30 * time.Millisecond

// checkWaitWakes tests rule 17 (WaitWakes): Wait returns when a completion is available.
func checkWaitWakes(f *fixture) {
	const size = 100
	a, b := f.pair()
	src := a.filled(size, 1)
	dst := b.region(size)

	// The message arrives while the receiver sleeps.
	recv := b.recv(dst, 0, size)
	receiverWait := b.waitAsync(testTimeout, allDone(recv))
	time.Sleep(pause)
	send := a.send(src, 0, size)
	if err := a.waitFor(f.ctx, allDone(send)); err != nil {
		f.Fatalf("the sender's Wait: %v", err)
	}
	if err := <-receiverWait; err != nil {
		f.Fatalf("the receiver's Wait did not return for a message: %v", err)
	}
	b.wantSuccess(recv, size)

	// The message arrives before Wait is called. A transport need not complete the send until the
	// receiver makes progress, so the sender keeps waiting in the background.
	recv = b.recv(dst, 0, size)
	send = a.send(src, 0, size)
	a.pollAlone(send)
	time.Sleep(pause)
	senderWait := a.waitAsync(testTimeout, allDone(send))
	if err := b.waitFor(f.ctx, allDone(recv)); err != nil {
		f.Fatalf("a Wait after the message arrived: %v", err)
	}
	if err := <-senderWait; err != nil {
		f.Fatalf("the sender's Wait: %v", err)
	}
}

// checkWaitSleeps tests rule 18 (WaitSleeps): an idle Wait uses no CPU. Its limits allow for the
// initial spin and for some spurious returns. The limit on CPU time applies only on an idle machine.
func checkWaitSleeps(f *fixture) {
	const (
		idle       = 300 * time.Millisecond
		maxCPUTime = idle / 4
		maxWakeups = 1000
		attempts   = 5
	)

	// The CPU time is that of the whole process. It includes the garbage collector and, in a virtual
	// machine, time that the host gave to others. These only add to it, and only now and then, whereas a
	// transport that spins exceeds the limit on every new connection.
	var used []time.Duration
	for range attempts {
		wakeups, cpuTime := measureIdleWait(f, idle)
		if wakeups > maxWakeups {
			f.Fatalf("idle Wait returned %d times in %v", wakeups, idle)
		}
		if !testenv.Timed() || cpuTime <= maxCPUTime {
			return
		}
		used = append(used, cpuTime)
	}
	f.Errorf("idle Wait of %v used %v of CPU time in %d attempts, want at most %v", idle, used, attempts, maxCPUTime)
}

// measureIdleWait connects a new pair of ranks, on one of which it calls Wait for the given time.
// cpuTime is 0 if the platform cannot measure it.
func measureIdleWait(f *fixture, idle time.Duration) (wakeups int, cpuTime time.Duration) {
	a, b := f.pair()
	a.postUnmatchedRecv(1)
	b.poll()

	ctx, cancel := context.WithTimeout(f.ctx, idle)
	defer cancel()

	before, _ := hostinfo.CPUTime()
	for a.tr.Wait(ctx) == nil {
		wakeups++
	}
	after, _ := hostinfo.CPUTime()
	return wakeups, after - before
}

// checkWaitCancel tests rule 19 (WaitCancel): Wait returns ctx.Err() when ctx is done.
func checkWaitCancel(f *fixture) {
	a, _ := f.pair()
	a.postUnmatchedRecv(1)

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

// checkWake tests rule 20 (Wake): Wake makes the current Wait return, or else the next one.
func checkWake(f *fixture) {
	a, _ := f.pair()
	a.postUnmatchedRecv(1)
	startWait := func() <-chan error {
		result := make(chan error, 1)
		go func() { result <- a.tr.Wait(f.ctx) }()
		return result
	}

	for range 3 {
		asleep := startWait()
		time.Sleep(pause)
		go a.tr.Wake()
		f.wantReturn(asleep, "Wait that was woken", nil)

		a.tr.Wake()
		a.tr.Wake() // must not block
		f.wantReturn(startWait(), "Wait after Wake", nil)
	}
}

// checkOneOwner tests rule 29 (OneOwner): ownership may move between goroutines, and any goroutine
// may call Wake and Close. It is most effective with the race detector.
func checkOneOwner(f *fixture) {
	a, b := f.pair()

	stopWaking := keepWaking(a.tr, b.tr)
	for range 20 {
		exchangeAsNewOwner(f, a, b)
	}
	stopWaking()

	// Register and close while the owner is in Wait.
	recv := a.postUnmatchedRecv(1)
	ownerWait := a.waitAsync(testTimeout, allDone(recv))
	time.Sleep(pause)
	registerConcurrently(f, a.tr)
	a.closed = true // lets poll accept ErrClosed
	if err := a.tr.Close(); err != nil {
		f.Errorf("Close: %v", err)
	}

	err := <-ownerWait
	if err != nil && !errors.Is(err, transport.ErrClosed) {
		f.Errorf("Wait during Close: %v", err)
	}
}

// registerConcurrently registers and deregisters memory on two goroutines, and waits for them.
func registerConcurrently(f *fixture, tr transport.Transport) {
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() {
			region, err := tr.Register(mem.Bytes(make([]byte, 1000)))
			if err == nil {
				err = region.Close()
			}
			if err != nil {
				f.Errorf("register and deregister during Wait: %v", err)
			}
		})
	}
	wg.Wait()
}

// keepWaking calls Wake on both transports from a new goroutine. stop ends it and waits for it.
func keepWaking(a, b transport.Transport) (stop func()) {
	stopping := make(chan struct{})
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case <-stopping:
				return
			case <-time.After(100 * time.Microsecond):
				a.Wake()
				b.Wake()
			}
		}
	}()

	return func() {
		close(stopping)
		<-stopped
	}
}

// exchangeAsNewOwner sends a message from a to b in a new goroutine, and waits for it.
func exchangeAsNewOwner(f *fixture, a, b *endpoint) {
	const size = 1000
	done := make(chan struct{})
	go func() {
		defer close(done)
		src := a.filled(size, 1)
		dst := b.region(size)

		send := a.send(src, 0, size)
		recv := b.recv(dst, 0, size)
		arrived := f.pollUntil(testTimeout, allDone(send, recv))
		if !arrived {
			f.Errorf("message did not arrive after a change of owner")
		}
	}()
	<-done
}
