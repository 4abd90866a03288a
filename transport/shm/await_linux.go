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
	// busyPolls is how often Await looks before it gives way: about what another
	// processor takes to store a word and its line to come here, a few times over.
	busyPolls = 300
	// pollsPerYield is how many looks pass between two turns for others, where every member may have a
	// processor of its own.
	pollsPerYield = 16
	// minSleep is how long a sleeping rank first waits before it looks who is still there, and napMost how
	// many times as long later. Where more than napRanks ranks share a processor, all wait longer in proportion:
	// hundreds that look keep each other from working.
	minSleep       = 2 * time.Millisecond
	maxSleepFactor = 64
	sleepersPerCPU = 16
)

// awake and anyMember are what a header's bed says beside 2 and a member's rank.
const (
	awake    = 0 // the rank does not sleep
	allPeers = 1 // it waits for all others
)

// Notify wakes the members that sleep and wait for this rank.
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

// arrivals is on whose boards a word is missing. Mostly all that sleep wait for the same word.
type arrivals struct {
	off, value uint64
	missing    int // that lack it; 2 stands for more
	rank       int // of the first
}

// complete says that nobody but p itself lacks the word for which p waits.
func (l *arrivals) complete(m *localGroup, p *localPeer) bool {
	off, value := atomic.LoadUint64(&p.header.off), atomic.LoadUint64(&p.header.value)
	if off%8 != 0 || off > uint64(len(m.controls[p.rank])-8) {
		return true // p will see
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

// Await looks, gives way while that pays, and then sleeps.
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

// condition is what a rank waits for: that the word at off has reached value on the boards of ranks.
type condition struct {
	m       *localGroup
	all     []int   // all ranks that it waits for
	pending []int   // those whose words are not there yet, as far as is known
	next    *uint64 // the first one's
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

// missing reports whether the waiter still needs the word of rank. A rank that stored its word and
// then closed the transport has done its part.
func (w *condition) missing(rank int) bool {
	return slices.Contains(w.pending, rank) && atomic.LoadUint64(wordOf(w.m.controls[rank][w.off:])) < w.value
}

// waitingFor says for whom the rank sleeps.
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

// sleep naps until the words have come, Wake, the end of ctx, or a
// member's. It also returns when fewer words are missing than before: whoever waits says for whom.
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

// sleepOnce waits on this rank's futex, for so long at most. It returns early after Wake and Close,
// and when a member has left.
//
// No wake-up is lost. The rank stores what it waits for, then that it sleeps, and then looks at the words
// again; a writer stores its word, and then looks who sleeps. So either the rank sees the word or the
// writer sees the rank. A bell that is rung between the last look and the system call is not what it was,
// and the call returns. A rank that waits for some others names one whose word is missing: when that has
// come before the sleep, it names the next.
//
// Where a rank waits for all others, only the last of them wakes it: a writer looks at all words after
// it has stored its own, so the one whose store came last sees them all there.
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

// failedPeer finds a member whose end makes waiting for ranks vain, and how it ended: any that died, or one of
// them that has left. To ask the system about all would cost each rank a call for each other, so a rank asks
// about the first that it waits for and about its neighbour, and tells the others who is dead.
func (m *localGroup) failedPeer(w *condition) (rank int, cause error) {
	for i, p := range m.peers {
		dead := atomic.LoadUint64(&p.header.dead) != 0
		if !dead && (p.rank == w.pending[0] || i == m.neighbor) {
			dead = !m.file.alive(p.index)
		}
		switch left := atomic.LoadUint64(&p.header.closing) != 0; { // set before the lock ends
		case left && w.missing(p.rank):
			return p.rank, transport.ErrPeerClosed
		case !left && dead:
			atomic.StoreUint64(&p.header.dead, 1)
			return p.rank, transport.ErrPeerLost
		}
	}
	return -1, nil
}
