package spinwait

import (
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// maxPark is how long a parked rank leaves the P to goroutines that stay runnable. Resuming the rank
// for one poll takes a few microseconds from them.
const maxPark = 100 * time.Microsecond

// A parker yields the P in a way that also lets goroutines run that are waiting for a socket or a pipe.
//
// runtime.Gosched does not do that. Go's scheduler polls the network only if no goroutine is runnable, and the
// caller of Gosched stays runnable. A parker instead signals an eventfd and then waits for it, which is called
// parking. The scheduler runs what is runnable and then polls the network. There it finds the caller ready,
// along with any other goroutines whose data has arrived.
//
// The eventfd is opened on demand. It is closed whenever any transport closes and calls the release function of
// Retain, so it never outlives the transport whose wait has opened it. The next wait opens it again.
type parker struct {
	parked atomic.Bool

	// mu guards the following fields, and is held while parked. Its readers only wait for the end of a park. They all
	// get through before the next park begins, which the waiters of a sync.Mutex would not.
	mu       sync.RWMutex
	users    int
	file     *os.File // nil while closed
	conn     syscall.RawConn
	onReady  func(fd uintptr) bool // p.signalOnce, stored so that parking does not allocate
	signaled bool                  // in the current park
}

var processParker parker

// Retain lets all Spinners of the process share one file descriptor until release is called. Without
// it, a spinning rank that has the only P does not notice goroutines that the network has made
// ready. Further calls of release have no effect.
func Retain() (release func()) {
	anyRunnable() // the first call allocates, which a wait must not

	p := &processParker
	p.mu.Lock()
	defer p.mu.Unlock()
	p.users++
	return sync.OnceFunc(p.release)
}

func (p *parker) release() {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.users--
	if p.file != nil {
		p.file.Close()
		p.file = nil
	}
}

// Gosched is like [runtime.Gosched], except while a goroutine is parked: it then blocks until that goroutine has
// resumed. A loop that waits for another goroutine must use it. If the loop stayed runnable, the scheduler would
// not poll the network, and a parked goroutine that the loop waits for would resume only after maxPark.
func Gosched() {
	p := &processParker
	if !p.parked.Load() {
		runtime.Gosched()
		return
	}

	p.mu.RLock()
	defer p.mu.RUnlock()
}

// yieldAndPollNetwork is like Gosched, but also runs the goroutines that the network has made ready.
func yieldAndPollNetwork() {
	if parked := processParker.park(); !parked {
		Gosched()
	}
}

// park returns once no other goroutine is runnable, or at the first switch between goroutines after
// maxPark. It returns false at once if p is in use or has no descriptor.
func (p *parker) park() (parked bool) {
	if !p.mu.TryLock() {
		return false
	}
	defer p.mu.Unlock()
	if !p.open() {
		return false
	}

	p.parked.Store(true)
	defer p.parked.Store(false)

	// The deadline is a timer, which the scheduler checks even if it never polls the network. It is
	// also the only possible error.
	p.signaled = false
	_ = p.file.SetReadDeadline(time.Now().Add(maxPark))
	_ = p.conn.Read(p.onReady)
	_ = p.file.SetReadDeadline(time.Time{})
	return true
}

// signalOnce signals the eventfd and asks to wait for it, and ends the wait when it is called again.
// Nothing reads the counter, since every write is a new event for the edge-triggered poller.
func (p *parker) signalOnce(fd uintptr) (done bool) {
	if p.signaled {
		return true
	}
	p.signaled = true
	incrementEventFD(fd)
	return false
}

// open opens the eventfd if necessary, and reports whether p has one. The caller holds p.mu.
func (p *parker) open() bool {
	if p.file != nil {
		return true
	}
	if p.users == 0 {
		return false
	}

	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		return false // the next yield tries again
	}
	p.file = os.NewFile(uintptr(fd), "eventfd")
	p.conn, _ = p.file.SyscallConn() // fails only for a nil file
	p.onReady = p.signalOnce
	return true
}
