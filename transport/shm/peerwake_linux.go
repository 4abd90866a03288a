package shm

import (
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
)

// A peerWaker is the goroutine that calls the function passed to OnPeerWake. It is needed because a
// thread cannot wait for a futex and a socket at once. It runs from the first request until Unmap.
//
// The request is in the rank's header:
//
//	                         OnPeerWake(f)
//	no request        ---------------------------->  requested
//	(wakeWanted = 0)  <----------------------------  (wakeWanted = 1)
//	                    OnPeerWake(nil), or a peer's WakePeer,
//	                    which also makes the goroutine call f
//
// No wakeup is lost: the rank stores wakeWanted and then loads the flags, while a peer stores its
// flag and then loads wakeWanted.
type peerWaker struct {
	f       atomic.Value // func()
	running atomic.Bool
	done    sync.WaitGroup
}

// OnPeerWake implements [extension.SharedMemory].
func (t *shmTransport) OnPeerWake(f func()) {
	w := &t.local.waker
	h := t.local.header
	if f == nil {
		atomic.StoreUint32(&h.wakeWanted, 0)
		return
	}

	// A peer may signal as soon as it sees the request, so f must be in place before that. The futex
	// word is read here, because the new goroutine might start after the signal and miss it.
	w.f.Store(f)
	wasRunning := w.running.Swap(true)
	if !wasRunning {
		seen := atomic.LoadUint32(&h.peerWakes)
		w.done.Go(func() { w.run(h, seen) })
	}

	atomic.StoreUint32(&h.wakeWanted, 1)
	fence() // before the caller checks the flags again
}

// WakePeer implements [extension.SharedMemory].
func (t *shmTransport) WakePeer(rank int) {
	fence() // between the caller's store of the flag and the load of wakeWanted
	h := t.local.peer(rank).header
	if atomic.LoadUint32(&h.wakeWanted) != 1 {
		return // the usual case, which leaves the peer's cache line unmodified
	}

	// Several peers may see the request, and only one makes the system call.
	claimed := atomic.CompareAndSwapUint32(&h.wakeWanted, 1, 0)
	if claimed {
		h.signalWaker()
	}
}

// run calls f whenever h.peerWakes changes, starting from the value seen.
func (w *peerWaker) run(h *header, seen uint32) {
	for w.running.Load() {
		spinwait.BackgroundFutexWait(&h.peerWakes, seen) // a signal only causes a spurious call

		// Reload the word before calling f, so that a signal during the call ends the next wait.
		seen = atomic.LoadUint32(&h.peerWakes)
		f := w.f.Load().(func())
		f()
	}
}

// stop ends the goroutine, if there is one, and waits until it no longer accesses h.
func (w *peerWaker) stop(h *header) {
	wasRunning := w.running.Swap(false)
	if wasRunning {
		h.signalWaker()
		w.done.Wait()
	}
}
