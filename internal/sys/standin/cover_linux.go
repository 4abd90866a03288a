package standin

import (
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The intervals are fractions of the shortest patience of any cover. With a patience of 2.5 s, the Go timer runs every
// 625 ms. The first sign follows 1.25 s after its last run, and further ones every 312 ms.
const (
	beatsPerPatience = 4
	beatsUntilSign   = 2
	signsPerPatience = 8

	// minPatience keeps a short timeout from waking the process all the time.
	minPatience = 100 * time.Millisecond
)

// process holds the stand-in of this process.
var process struct {
	sync.Mutex
	thread   *thread       // nil while no socket is covered
	patience time.Duration // the shortest since the thread has started
	beat     *time.Timer
}

// A Cover makes the stand-in responsible for one socket. Its methods are safe for concurrent use, and do nothing on a
// nil Cover.
type Cover struct {
	fd       int
	released bool // guarded by the lock of process
}

// New covers socket, which is a net.Conn or a net.Listener. patience is the time for which its peers tolerate silence.
// The caller must call Release before it closes the socket.
//
// New returns nil if socket has no file descriptor, or if the system refuses the resources for the stand-in. The
// process then works as usual, but may be taken for frozen.
func New(socket any, patience time.Duration) *Cover {
	fd, ok := descriptorOf(socket)
	if !ok {
		return nil
	}

	process.Lock()
	defer process.Unlock()

	if process.thread == nil {
		t, err := startThread()
		if err != nil {
			return nil
		}
		process.thread = t
		process.patience = max(patience, minPatience)
		process.beat = time.AfterFunc(0, beat)
	}

	event := unix.EpollEvent{Fd: int32(fd), Events: unix.EPOLLOUT}
	if _, listens := socket.(net.Listener); listens {
		event.Events = unix.EPOLLIN
	}
	if err := unix.EpollCtl(process.thread.epoll, unix.EPOLL_CTL_ADD, fd, &event); err != nil {
		stopIfUnused()
		return nil
	}

	atomic.AddInt32(&process.thread.sockets, 1)
	process.patience = min(process.patience, max(patience, minPatience))
	postpone()
	return &Cover{fd: fd}
}

func descriptorOf(socket any) (fd int, ok bool) {
	conn, ok := socket.(syscall.Conn)
	if !ok {
		return 0, false
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, false
	}
	err = raw.Control(func(own uintptr) { fd = int(own) })
	return fd, err == nil
}

// Shorten lowers the patience of c.
func (c *Cover) Shorten(patience time.Duration) {
	if c == nil {
		return
	}
	process.Lock()
	defer process.Unlock()

	patience = max(patience, minPatience)
	if !c.released && patience < process.patience {
		process.patience = patience
		postpone()
	}
}

// Release ends the cover. When it returns, the stand-in no longer uses the socket. It may be called again.
func (c *Cover) Release() {
	if c == nil {
		return
	}
	process.Lock()
	defer process.Unlock()

	if c.released {
		return
	}
	c.released = true

	t := process.thread
	_ = unix.EpollCtl(t.epoll, unix.EPOLL_CTL_DEL, c.fd, nil) // cannot fail, because the socket is still open
	t.awaitSweep()
	atomic.AddInt32(&t.sockets, -1)
	stopIfUnused()
}

// stopIfUnused ends the stand-in if it covers no socket. The caller holds the lock of process.
func stopIfUnused() {
	if atomic.LoadInt32(&process.thread.sockets) > 0 {
		return
	}
	process.beat.Stop()
	process.thread.stop()
	process.thread = nil
}

// beat shows that the runtime still runs goroutines.
func beat() {
	process.Lock()
	defer process.Unlock()
	if process.thread != nil {
		postpone()
	}
}

// postpone restarts both timers. The caller holds the lock of process.
func postpone() {
	interval := process.patience / beatsPerPatience
	process.thread.setTimer(beatsUntilSign*interval, process.patience/signsPerPatience)
	process.beat.Reset(interval)
}
