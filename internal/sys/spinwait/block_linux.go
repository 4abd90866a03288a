package spinwait

import (
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A blockingCall makes a system call that blocks for at most timeout, or indefinitely if that is
// negative. It must return at once if timeout is 0. handOff selects whether the P goes to another
// thread meanwhile.
type blockingCall func(timeout time.Duration, handOff bool) (timedOut bool)

// timerSlack is how much Linux extends a timeout by default. block skips a hold that is shorter, because the
// kernel would not end it in time.
const timerSlack = 50 * time.Microsecond

// block has the effect of call with the given timeout, but lets other goroutines run meanwhile. An ordinary
// system call would keep its P until the runtime's monitor thread notices, which takes up to 20 ms. block goes
// through up to three phases, and returns as soon as the awaited event occurs:
//
//  1. If recent yields to goroutines were slow, it blocks and keeps the P until the hold ends; see hold.
//  2. While other goroutines are busy, it alternately yields to them and polls without blocking.
//  3. Once a yield finds them idle, it blocks. If they may need the P, it hands the P to another thread.
func (s *Spinner) block(timeout time.Duration, call blockingCall) {
	start := now()
	if hold := s.hold(); hold > timerSlack {
		if 0 <= timeout && timeout <= hold {
			call(timeout, false)
			return
		}
		if timedOut := call(hold, false); !timedOut {
			return
		}
	}

	// Yielding keeps busy goroutines on this thread. If the P were handed off, they would continue on another
	// thread, which the kernel may queue behind a peer while this CPU goes idle.
	for {
		needP := s.yieldToGoroutines()
		left := timeout
		if timeout > 0 {
			left = max(0, timeout-(now()-start))
		}

		if left == 0 || !s.goroutinesBusy() {
			call(left, needP && left != 0)
			return
		}
		if timedOut := call(0, false); !timedOut {
			return
		}
	}
}

// FutexWait sleeps until the shared futex w is woken or timeout elapses, provided that *w equals
// expected. Whoever wakes w must first change it. A signal also ends the sleep, so callers must check
// for themselves why it ended. Other goroutines can use the caller's P meanwhile.
func (s *Spinner) FutexWait(w *uint32, expected uint32, timeout time.Duration) {
	s.block(timeout, func(timeout time.Duration, handOff bool) bool {
		if timeout == 0 { // the system call would sleep for timerSlack
			return atomic.LoadUint32(w) == expected
		}
		var limit unix.Timespec
		return futexWait(w, expected, timespec(timeout, &limit), handOff) == unix.ETIMEDOUT
	})
}

// BackgroundFutexWait is like [Spinner.FutexWait] without a timeout, for a goroutine that only relays wakeups.
// With GOMAXPROCS=1 it gives up the P at once, because the rank itself needs it.
func BackgroundFutexWait(w *uint32, expected uint32) {
	_ = futexWait(w, expected, nil, onlyP())
}

// Poll is like [unix.Poll], but lets other goroutines use the caller's P while it blocks. fds must
// not be empty.
func (s *Spinner) Poll(fds []unix.PollFd, timeoutMillis int) (ready int, err error) {
	var errno syscall.Errno
	s.block(time.Duration(timeoutMillis)*time.Millisecond, func(timeout time.Duration, handOff bool) bool {
		var limit unix.Timespec
		ready, errno = ppoll(fds, timespec(timeout, &limit), handOff)
		return errno == 0 && ready == 0
	})
	if errno != 0 {
		return 0, errno
	}
	return ready, nil
}

// timespec stores timeout in ts and returns ts. It returns nil, for no limit, if timeout is negative.
func timespec(timeout time.Duration, ts *unix.Timespec) *unix.Timespec {
	if timeout < 0 {
		return nil
	}
	*ts = unix.NsecToTimespec(int64(timeout))
	return ts
}

// Nap sleeps for about 100 µs, during which other goroutines can use the caller's P. Unlike a timer of the runtime, it is
// as short in an idle process as in a busy one.
func Nap() {
	var word uint32
	limit := unix.NsecToTimespec(int64(100*time.Microsecond - timerSlack))
	_ = futexWait(&word, word, &limit, onlyP())
}
