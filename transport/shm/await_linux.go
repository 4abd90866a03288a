package shm

import (
	"context"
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
	// A sleeping rank checks for dead peers after minSleep. The interval then grows by sleepBackoff
	// until it is maxSleepFactor times the first: 2, 8, 32 and 128 ms. Host.Crowding stretches them.
	// The sleep needs this timeout because nothing wakes a futex when the peer dies.
	minSleep       = 2 * time.Millisecond
	sleepBackoff   = 4
	maxSleepFactor = 64
)

// Notify implements [extension.SharedMemory]. It is the writer's side of the protocol at sleepOnce.
func (t *shmTransport) Notify() {
	fence() // between the caller's store of the flag and the loads of waitingFor

	if atomic.LoadUint64(t.local.sleepers) == 0 {
		return // the usual case, whose cost does not depend on the number of peers
	}

	thisRank := waitingForRank(t.local.rank)
	for _, p := range t.local.peers {
		h := p.header
		if atomic.LoadUint64(&h.waitingFor) != thisRank || !t.local.hasSetFlagFor(h) {
			continue
		}

		// Wake p only if this call resets waitingFor. The swap fails if p has woken meanwhile, and after it, further
		// calls of Notify skip p. Both save a system call. They lose no wakeup, because p checks the flag before it
		// sleeps again.
		if atomic.CompareAndSwapUint64(&h.waitingFor, thisRank, awake) {
			h.wake()
		}
	}
}

// flagSize is the size and the alignment of a flag in bytes.
const flagSize = 8

// hasSetFlagFor reports whether this rank has set the flag that the owner of h sleeps on. It also returns true
// for an invalid offset, because a wakeup is harmless.
func (g *localGroup) hasSetFlagFor(h *header) bool {
	off := atomic.LoadUint64(&h.flagOffset)
	value := atomic.LoadUint64(&h.flagValue)

	isValid := off%flagSize == 0 && off/flagSize < uint64(len(g.flags))
	return !isValid || atomic.LoadUint64(&g.flags[off/flagSize]) >= value
}

// Await implements [extension.SharedMemory]. Its states are drawn at [header].
func (t *shmTransport) Await(ctx context.Context, rank, off int, value uint64) (bool, error) {
	g := &t.local
	c := condition{rank: rank, off: off, flag: wordOf(g.controls[rank][off:]), value: value}
	if c.satisfied() || g.spin(&c) {
		return true, nil
	}
	return g.sleep(ctx, &c)
}

// A condition is satisfied once the flag at off in the control segment of rank is at least value.
type condition struct {
	rank, off int
	flag      *uint64
	value     uint64
}

func (c *condition) satisfied() bool { return atomic.LoadUint64(c.flag) >= c.value }

// spin polls c for a bounded time and reports whether it was satisfied.
func (g *localGroup) spin(c *condition) bool {
	// On an oversubscribed host, the awaited rank may need this CPU, so yield after every poll.
	polls := 1
	if !g.spinner.Oversubscribed {
		polls = pollsPerYield
		for range busyPolls {
			if c.satisfied() {
				return true
			}
		}
	} else {
		g.spreadOut()
	}

	defer g.spinner.End()
	keepSpinning := g.spinner.Begin()
	for keepSpinning {
		for range polls {
			if c.satisfied() {
				return true
			}
			pause()
		}
		keepSpinning = g.spinner.Yield()
	}
	return false
}

// spreadOut is called in each wait on an oversubscribed host, and sometimes moves the rank to its home CPU. The kernel
// is slow to separate ranks that keep yielding, so one CPU would often have most of them.
func (g *localGroup) spreadOut() {
	const interval = 4 // finding the current CPU takes a system call

	g.crowdedWaits++
	if g.crowdedWaits%interval == 0 {
		g.t.MoveToHomeCPU()
	}
}

// sleep blocks until c is satisfied, ctx is done, Wake or Close is called, or a peer fails.
func (g *localGroup) sleep(ctx context.Context, c *condition) (bool, error) {
	timeout := g.firstSleep
	for {
		if g.sleepOnce(c, timeout) {
			return true, nil
		}

		// Watching a new context allocates, so only a wait that outlasts its first sleep does it.
		g.ctxWatcher.Watch(ctx)
		if ctx.Err() != nil {
			return false, ctx.Err()
		}
		if g.closed.Load() {
			return false, g.t.OpError("await", c.rank, transport.ErrClosed)
		}
		if woken := g.woken.Swap(false); woken {
			return false, nil
		}

		// Check the flag again after finding a failure: the peer may have set it and exited
		// since sleepOnce looked. The next sleepOnce then returns true at once.
		failed, cause := g.failedPeer(c)
		if cause != nil && !c.satisfied() {
			return false, g.t.OpError("await", failed, cause)
		}

		g.t.MoveToHomeCPU()
		timeout = min(sleepBackoff*timeout, maxSleepFactor*g.firstSleep)
	}
}

// sleepOnce waits on this rank's futex for at most timeout and reports whether c is satisfied. It
// returns early after Wake or Close, or when a peer closes.
//
// No wakeup is lost, because each side stores before it loads:
//
//	waiter                                  writer
//	1. load futex
//	2. store waitingFor                     a. store the flag
//	3. load the flag again                  b. load waitingFor
//	4. sleep if futex is unchanged          c. increment futex and wake the waiter
//
// Either step 3 sees the flag, or step b sees the waiter. If step c falls between steps 3 and 4, the
// futex word has changed and the system call returns at once. Two more pairs work like steps 2 and 3:
//
//	the waiter stores   and then loads    in the opposite order
//	g.asleep            g.woken           localGroup.wake, on any goroutine of this process
//	waitingFor          peerClosed        localGroup.close, on a peer
func (g *localGroup) sleepOnce(c *condition, timeout time.Duration) (ok bool) {
	h := g.header
	g.asleep.Store(true)
	defer g.asleep.Store(false)
	atomic.AddUint64(g.sleepers, 1) // part of step 2
	defer atomic.AddUint64(g.sleepers, ^uint64(0))
	defer atomic.StoreUint64(&h.waitingFor, awake)

	start := time.Now()
	for {
		futex := atomic.LoadUint32(&h.futex) // step 1
		if c.satisfied() {
			return true
		}

		// Step 2. A writer reads the description of the flag once it has seen waitingFor.
		atomic.StoreUint64(&h.flagOffset, uint64(c.off))
		atomic.StoreUint64(&h.flagValue, c.value)
		atomic.StoreUint64(&h.waitingFor, waitingForRank(c.rank))
		fence()

		// Step 3.
		left := timeout - time.Since(start)
		if c.satisfied() {
			return true
		}
		if left <= 0 || g.woken.Load() || g.closed.Load() {
			return false
		}
		peerClosed := atomic.SwapUint32(&h.peerClosed, 0) != 0
		if peerClosed {
			return false
		}

		g.spinner.FutexWait(&h.futex, futex, left) // step 4
	}
}

// failedPeer returns a peer that has died, or that has closed without setting the flag.
//
// Testing a liveness lock takes a system call, so a rank tests only two: that of the rank that it waits for,
// and that of its neighbor, the next local rank. If it finds a peer dead, it records that in the peer's header,
// where all other ranks see it without a system call.
func (g *localGroup) failedPeer(c *condition) (rank int, cause error) {
	for i, p := range g.peers {
		gone := atomic.LoadUint64(&p.header.dead) != 0
		if !gone && (p.rank == c.rank || i == g.neighbor) {
			gone = !g.file.alive(p.index)
		}

		// Load the closing field only after testing the lock. A peer that closes stores closing and then releases the
		// lock. In the other order, it could do both between the two checks, and be taken for dead.
		closed := atomic.LoadUint64(&p.header.closing) != 0
		switch {
		case closed && p.rank == c.rank && !c.satisfied(): // a rank may close as soon as it has set the flag
			return p.rank, transport.ErrPeerClosed
		case !closed && gone:
			atomic.StoreUint64(&p.header.dead, 1)
			return p.rank, transport.ErrPeerLost
		}
	}
	return -1, nil
}
