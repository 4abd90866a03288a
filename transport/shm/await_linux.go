package shm

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

const (
	// busyPolls is the number of polls before the first yield. They take a few times the latency of
	// a cache line transfer between CPUs.
	busyPolls = 300
	// pollsPerYield is the number of polls between yields if every rank has its own CPU.
	pollsPerYield = 16
	// A sleeping rank checks for dead peers after minSleep, and backs off to maxSleepFactor times
	// that. Beyond sleepersPerCPU ranks per CPU, the intervals grow in proportion so that the
	// checks do not starve the ranks that are working.
	minSleep       = 2 * time.Millisecond
	maxSleepFactor = 64
	sleepersPerCPU = 16
)

// Values of header.waitingFor. The value 2+r means that the rank sleeps waiting for rank r.
const (
	awake    = 0 // not sleeping
	allPeers = 1 // sleeping until all peers have arrived
)

// Notify implements [transport.SharedMemory].
func (t *Transport) Notify() {
	fence()
	var l arrivals
	for _, p := range t.local.peers {
		h := p.header
		b := atomic.LoadUint64(&h.waitingFor)
		if b != 2+uint64(t.Identity().Rank) && (b != allPeers || !l.complete(&t.local, p)) {
			continue
		}
		if atomic.CompareAndSwapUint64(&h.waitingFor, b, awake) {
			h.wake()
		}
	}
}

// arrivals caches which ranks have not yet set a flag, since sleepers usually wait for the same
// one.
type arrivals struct {
	off, value uint64
	missing    int // number of ranks that have not set the flag, capped at 2
	rank       int // the first such rank
}

// complete reports whether all ranks other than p have set the flag that p waits for.
func (l *arrivals) complete(m *localGroup, p *localPeer) bool {
	off, value := atomic.LoadUint64(&p.header.off), atomic.LoadUint64(&p.header.value)
	if off%8 != 0 || off > uint64(len(m.controls[p.rank])-8) {
		return true // invalid offset; a spurious wakeup is harmless
	}
	if l.value != value || l.off != off {
		*l = arrivals{off: off, value: value}
		for rank, controlSize := range m.controls {
			if controlSize == nil || atomic.LoadUint64(wordOf(controlSize[off:])) >= value {
				continue
			}
			if l.missing++; l.missing == 2 {
				break
			}
			l.rank = rank
		}
	}
	return l.missing == 0 || l.missing == 1 && l.rank == p.rank
}

// Await implements [transport.SharedMemory].
func (t *Transport) Await(ctx context.Context, ranks []int, off int, value uint64) (bool, error) {
	m := &t.local
	w := condition{m: m, all: ranks, pending: ranks, off: off, value: value}
	if w.satisfied() {
		return true, nil
	}
	missing := len(w.pending)
	if m.spin(&w) {
		return true, nil
	}
	return m.sleep(ctx, &w, missing)
}

// condition is satisfied once the flag at off is at least value on all of the given ranks.
type condition struct {
	m       *localGroup
	all     []int
	pending []int   // suffix of all, starting at the first rank not yet seen to arrive
	next    *uint64 // flag of pending[0], or nil
	off     int
	value   uint64
}

func (w *condition) satisfied() bool {
	for {
		if w.next != nil {
			if atomic.LoadUint64(w.next) < w.value {
				return false
			}
			w.pending, w.next = w.pending[1:], nil
		}
		if len(w.pending) == 0 {
			return true
		}
		w.next = wordOf(w.m.controls[w.pending[0]][w.off:])
	}
}

// missing reports whether the waiter still needs the flag of rank. A rank may close its transport
// as soon as it has set the flag.
func (w *condition) missing(rank int) bool {
	return slices.Contains(w.pending, rank) && atomic.LoadUint64(wordOf(w.m.controls[rank][w.off:])) < w.value
}

// waitingFor returns the value to publish in header.waitingFor.
func (w *condition) waitingFor() uint64 {
	others := len(w.all)
	if slices.Contains(w.all, w.m.t.Identity().Rank) {
		others--
	}
	if others == len(w.m.peers) {
		return allPeers
	}
	return 2 + uint64(w.pending[0])
}

// spin polls w for a bounded time and reports whether it was satisfied.
func (m *localGroup) spin(w *condition) bool {
	polls := 1
	if !m.spinner.Oversubscribed {
		polls = pollsPerYield
		for range busyPolls {
			if w.satisfied() {
				return true
			}
		}
	}
	defer m.spinner.End()
	for again := m.spinner.Begin(); again; again = m.spinner.Yield() {
		for range polls {
			if w.satisfied() {
				return true
			}
			pause()
		}
	}
	return false
}

// sleep blocks until w is satisfied, ctx is done, Wake or Close is called, or a peer fails. It also
// returns if fewer than missing ranks are pending after a timeout, so that the caller can report
// the current straggler.
func (m *localGroup) sleep(ctx context.Context, w *condition, missing int) (bool, error) {
	for timeout := m.firstSleep; ; timeout = min(4*timeout, maxSleepFactor*m.firstSleep) {
		if m.sleepOnce(w, timeout) {
			return true, nil
		}
		m.ctxWatcher.Watch(ctx)
		peer := w.pending[0]
		switch {
		case ctx.Err() != nil:
			return false, ctx.Err()
		case m.closed.Load():
			return false, m.t.OpError("await", peer, transport.ErrClosed)
		case m.woken.Swap(false) || len(w.pending) < missing:
			return false, nil
		}
		if p, err := m.failedPeer(w); err != nil && !w.satisfied() {
			return false, m.t.OpError("await", p, fmt.Errorf("%w (while waiting for rank %d)", err, w.pending[0]))
		}
		m.t.MoveToHomeCPU()
	}
}

// sleepOnce waits on this rank's futex for at most timeout and reports whether w is satisfied. It
// returns early after Wake or Close, or when a peer closes.
//
// No wakeup is lost. The waiter publishes waitingFor and then rechecks the flags, while a writer
// stores its flag and then reads waitingFor, so at least one sees the other. A wakeup between the
// recheck and the system call changes the futex word, which makes the call return.
//
// A rank that waits for a subset of its peers publishes the first pending one, and moves on to the
// next if that one arrives in the meantime. A rank that waits for all peers is woken by the last
// writer, which sees all flags set because it checks them after storing its own.
func (m *localGroup) sleepOnce(w *condition, timeout time.Duration) (ok bool) {
	h := m.header
	m.asleep.Store(true)
	defer m.asleep.Store(false)
	defer atomic.StoreUint64(&h.waitingFor, awake)
	for start := time.Now(); ; {
		futex := atomic.LoadUint32(&h.futex)
		if w.satisfied() {
			return true
		}
		atomic.StoreUint64(&h.off, uint64(w.off))
		atomic.StoreUint64(&h.value, w.value)
		waitingFor := w.waitingFor()
		atomic.StoreUint64(&h.waitingFor, waitingFor)
		fence()
		left := timeout - time.Since(start)
		if w.satisfied() {
			return true
		}
		if w.waitingFor() != waitingFor {
			continue
		}
		if left <= 0 || m.woken.Load() || m.closed.Load() || atomic.SwapUint32(&h.peerExited, 0) != 0 {
			return false
		}
		futexWait(&h.futex, futex, left)
	}
}

// failedPeer returns a peer that has died, or that has closed without setting the flag. To avoid a
// system call per peer, it tests the liveness locks of only the first pending rank and its
// neighbor, and records a death in the peer's header for the other ranks.
func (m *localGroup) failedPeer(w *condition) (rank int, cause error) {
	for i, p := range m.peers {
		dead := atomic.LoadUint64(&p.header.dead) != 0
		if !dead && (p.rank == w.pending[0] || i == m.neighbor) {
			dead = !m.file.alive(p.index)
		}
		switch left := atomic.LoadUint64(&p.header.closing) != 0; { // set before the lock is released
		case left && w.missing(p.rank):
			return p.rank, transport.ErrPeerClosed
		case !left && dead:
			atomic.StoreUint64(&p.header.dead, 1)
			return p.rank, transport.ErrPeerLost
		}
	}
	return -1, nil
}
