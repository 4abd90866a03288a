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
	var a arrivals
	for _, p := range t.local.peers {
		h := p.header
		b := atomic.LoadUint64(&h.waitingFor)
		if b == awake || b != 2+uint64(t.Identity().Rank) && (b != allPeers || !a.complete(&t.local, p)) {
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
func (a *arrivals) complete(g *localGroup, p *localPeer) bool {
	off, value := atomic.LoadUint64(&p.header.off), atomic.LoadUint64(&p.header.value)
	if off%8 != 0 || off > uint64(len(g.controls[p.rank])-8) {
		return true // invalid offset; a spurious wakeup is harmless
	}
	if a.value != value || a.off != off {
		*a = arrivals{off: off, value: value}
		for rank, control := range g.controls {
			if control == nil || atomic.LoadUint64(wordOf(control[off:])) >= value {
				continue
			}
			if a.missing++; a.missing == 2 {
				break
			}
			a.rank = rank
		}
	}
	return a.missing == 0 || a.missing == 1 && a.rank == p.rank
}

// Await implements [transport.SharedMemory].
func (t *Transport) Await(ctx context.Context, ranks []int, off int, value uint64) (bool, error) {
	g := &t.local
	c := condition{g: g, all: ranks, pending: ranks, off: off, value: value}
	if c.satisfied() {
		return true, nil
	}
	missing := len(c.pending)
	if g.spin(&c) {
		return true, nil
	}
	return g.sleep(ctx, &c, missing)
}

// condition is satisfied once the flag at off is at least value on all of the given ranks.
type condition struct {
	g       *localGroup
	all     []int
	pending []int   // suffix of all, starting at the first rank not yet seen to arrive
	next    *uint64 // flag of pending[0], or nil
	off     int
	value   uint64
}

func (c *condition) satisfied() bool {
	for {
		if c.next != nil {
			if atomic.LoadUint64(c.next) < c.value {
				return false
			}
			c.pending, c.next = c.pending[1:], nil
		}
		if len(c.pending) == 0 {
			return true
		}
		c.next = wordOf(c.g.controls[c.pending[0]][c.off:])
	}
}

// missing reports whether the waiter still needs the flag of rank. A rank may close its transport
// as soon as it has set the flag.
func (c *condition) missing(rank int) bool {
	return slices.Contains(c.pending, rank) && atomic.LoadUint64(wordOf(c.g.controls[rank][c.off:])) < c.value
}

// waitingFor returns the value to publish in header.waitingFor.
func (c *condition) waitingFor() uint64 {
	others := len(c.all)
	if slices.Contains(c.all, c.g.t.Identity().Rank) {
		others--
	}
	if others == len(c.g.peers) {
		return allPeers
	}
	return 2 + uint64(c.pending[0])
}

// spin polls c for a bounded time and reports whether it was satisfied.
func (g *localGroup) spin(c *condition) bool {
	polls := 1
	if !g.spinner.Oversubscribed {
		polls = pollsPerYield
		for range busyPolls {
			if c.satisfied() {
				return true
			}
		}
	}
	defer g.spinner.End()
	for again := g.spinner.Begin(); again; again = g.spinner.Yield() {
		for range polls {
			if c.satisfied() {
				return true
			}
			pause()
		}
	}
	return false
}

// sleep blocks until c is satisfied, ctx is done, Wake or Close is called, or a peer fails. It also
// returns if fewer than missing ranks are pending after a timeout, so that the caller can report
// the current straggler.
func (g *localGroup) sleep(ctx context.Context, c *condition, missing int) (bool, error) {
	for timeout := g.firstSleep; ; timeout = min(4*timeout, maxSleepFactor*g.firstSleep) {
		if g.sleepOnce(c, timeout) {
			return true, nil
		}
		g.ctxWatcher.Watch(ctx)
		peer := c.pending[0]
		switch {
		case ctx.Err() != nil:
			return false, ctx.Err()
		case g.closed.Load():
			return false, g.t.OpError("await", peer, transport.ErrClosed)
		case g.woken.Swap(false) || len(c.pending) < missing:
			return false, nil
		}
		if p, err := g.failedPeer(c); err != nil && !c.satisfied() {
			return false, g.t.OpError("await", p, fmt.Errorf("%w (while waiting for rank %d)", err, c.pending[0]))
		}
		g.t.MoveToHomeCPU()
	}
}

// sleepOnce waits on this rank's futex for at most timeout and reports whether c is satisfied. It
// returns early after Wake or Close, or when a peer closes.
//
// No wakeup is lost. The waiter publishes waitingFor and then rechecks the flags, while a writer
// stores its flag and then reads waitingFor, so at least one sees the other. A wakeup between the
// recheck and the system call changes the futex word, which makes the call return.
//
// A rank that waits for a subset of its peers publishes the first pending one, and moves on to the
// next if that one arrives in the meantime. A rank that waits for all peers is woken by the last
// writer, which sees all flags set because it checks them after storing its own.
func (g *localGroup) sleepOnce(c *condition, timeout time.Duration) (ok bool) {
	h := g.header
	g.asleep.Store(true)
	defer g.asleep.Store(false)
	defer atomic.StoreUint64(&h.waitingFor, awake)
	for start := time.Now(); ; {
		futex := atomic.LoadUint32(&h.futex)
		if c.satisfied() {
			return true
		}
		atomic.StoreUint64(&h.off, uint64(c.off))
		atomic.StoreUint64(&h.value, c.value)
		waitingFor := c.waitingFor()
		atomic.StoreUint64(&h.waitingFor, waitingFor)
		fence()
		left := timeout - time.Since(start)
		if c.satisfied() {
			return true
		}
		if c.waitingFor() != waitingFor {
			continue
		}
		if left <= 0 || g.woken.Load() || g.closed.Load() || atomic.SwapUint32(&h.peerExited, 0) != 0 {
			return false
		}
		futexWait(&h.futex, futex, left)
	}
}

// failedPeer returns a peer that has died, or that has closed without setting the flag. To avoid a
// system call per peer, it tests the liveness locks of only the first pending rank and its
// neighbor, and records a death in the peer's header for the other ranks.
func (g *localGroup) failedPeer(c *condition) (rank int, cause error) {
	for i, p := range g.peers {
		dead := atomic.LoadUint64(&p.header.dead) != 0
		if !dead && (p.rank == c.pending[0] || i == g.neighbor) {
			dead = !g.file.alive(p.index)
		}
		switch left := atomic.LoadUint64(&p.header.closing) != 0; { // set before the lock is released
		case left && c.missing(p.rank):
			return p.rank, transport.ErrPeerClosed
		case !left && dead:
			atomic.StoreUint64(&p.header.dead, 1)
			return p.rank, transport.ErrPeerLost
		}
	}
	return -1, nil
}
