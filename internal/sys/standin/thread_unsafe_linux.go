package standin

import (
	"runtime"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/racesync"
)

// Go keeps this pair for other modules; see go.dev/issue/67401. Both must be called from the same function. Between
// them, the goroutine has no P and its stack must not grow. It may therefore call only syscall.RawSyscall6, must not
// write pointers, and must not be instrumented. That also rules out package atomic, which the race detector replaces.
// Package racesync makes the counters of coverage harmless.
//
//go:linkname entersyscallblock runtime.entersyscallblock
func entersyscallblock()

//go:linkname exitsyscall runtime.exitsyscall
func exitsyscall()

const (
	// batchSize is the number of sockets that the thread takes from the kernel at a time.
	batchSize = 128
	// maxAccepts limits the connections that one sweep takes from a listening socket, so that a flood of them cannot
	// keep the thread from the other sockets.
	maxAccepts = 1024
)

// A thread is the stand-in itself. Whenever its timer expires, it makes a sweep, in which it sends a sign on each socket
// of its epoll instance that is ready.
//
// The thread can take no lock, because the runtime may have stopped the goroutine that holds it. The set of sockets is
// therefore in the kernel. The thread accesses the shared fields with plain loads and stores, which the locks inside
// its system calls put in order.
type thread struct {
	timer int // a timerfd
	epoll int
	done  chan struct{} // closed when run has returned

	sockets  int32  // the number in epoll
	stopping int32  // 1 tells run to return
	sweeps   uint32 // incremented before and after each sweep, and thus odd during one

	// The buffers of the system calls.
	events  [batchSize]unix.EpollEvent
	sign    byte
	discard [256]byte
}

func startThread() (*thread, error) {
	timer, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		unix.Close(timer)
		return nil, err
	}

	t := &thread{timer: timer, epoll: epoll, done: make(chan struct{}), sign: Sign}
	started := make(chan struct{})
	go func() {
		defer close(t.done)
		close(started)
		t.run()
	}()

	<-started // the goroutine might not get a turn later
	return t, nil
}

// setTimer schedules a sweep after the time first, and further ones at the given interval.
func (t *thread) setTimer(first, interval time.Duration) {
	setting := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(first)), Interval: unix.NsecToTimespec(int64(interval))}
	_ = unix.TimerfdSettime(t.timer, 0, &setting, nil) // fails only for invalid arguments
}

// stop ends t and frees its resources.
func (t *thread) stop() {
	atomic.StoreInt32(&t.stopping, 1)
	t.setTimer(time.Nanosecond, 0)
	<-t.done

	unix.Close(t.timer)
	unix.Close(t.epoll)
}

// awaitSweep waits for the end of the current sweep, if there is one. That sweep may still use a socket that has been
// removed from t.epoll. If the socket were closed, its descriptor could soon refer to another connection.
func (t *thread) awaitSweep() {
	current := atomic.LoadUint32(&t.sweeps)
	for current%2 == 1 && atomic.LoadUint32(&t.sweeps) == current {
		time.Sleep(50 * time.Microsecond)
	}
}

// run is one function because it must not call another; see entersyscallblock. It ignores the errors of the sockets: a
// full one already has data for the peer, and the owner of a broken one finds that out by itself.
//
//go:norace
func (t *thread) run() {
	// t is on the heap, so these addresses stay valid.
	events := uintptr(unsafe.Pointer(&t.events))
	sign := uintptr(unsafe.Pointer(&t.sign))
	discard := uintptr(unsafe.Pointer(&t.discard))
	const (
		discardSize = uintptr(len(t.discard))
		sendFlags   = unix.MSG_DONTWAIT | unix.MSG_NOSIGNAL
	)

	racesync.Disable()
	entersyscallblock()
	for t.stopping == 0 {
		_, _, errno := syscall.RawSyscall6(unix.SYS_READ, uintptr(t.timer), discard, discardSize, 0, 0, 0)
		if errno == unix.EINTR {
			continue
		}
		if errno != 0 {
			break
		}

		// The kernel returns the ready sockets in turn, so these batches include each of them.
		t.sweeps++
		for range t.sockets/batchSize + 1 {
			ready, _, errno := syscall.RawSyscall6(unix.SYS_EPOLL_PWAIT, uintptr(t.epoll), events, batchSize, 0, 0, 0)
			if errno != 0 {
				break
			}

			for i := range ready {
				socket := uintptr(t.events[i].Fd)
				if listens := t.events[i].Events&unix.EPOLLIN != 0; !listens {
					syscall.RawSyscall6(unix.SYS_SENDTO, socket, sign, 1, sendFlags, 0, 0)
					continue
				}

				for range maxAccepts {
					conn, _, errno := syscall.RawSyscall6(unix.SYS_ACCEPT4, socket, 0, 0, unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0, 0)
					if errno != 0 {
						break
					}

					// Closing with unread data would reset the connection, and a lost sign would not be sent again.
					syscall.RawSyscall6(unix.SYS_SENDTO, conn, sign, 1, sendFlags, 0, 0)
					syscall.RawSyscall6(unix.SYS_READ, conn, discard, discardSize, 0, 0, 0)
					syscall.RawSyscall6(unix.SYS_CLOSE, conn, 0, 0, 0, 0, 0)
				}
			}
		}
		t.sweeps++
	}
	exitsyscall()
	racesync.Enable()
	runtime.KeepAlive(t)
}
