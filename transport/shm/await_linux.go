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
	// A sleeping rank checks for dead peers after minSleep. The interval then grows by sleepBackoff
	// until it is maxSleepFactor times the first: 2, 8, 32 and 128 ms. Host.Crowding stretches them.
	minSleep       = 2 * time.Millisecond
	sleepBackoff   = 4
	maxSleepFactor = 64
)

// Notify implements [transport.SharedMemory]. It is the writer's side of the protocol at sleepOnce.
func (t *Transport) Notify() {
	fence() // between the caller's store of the flag and the loads of waitingFor

	if atomic.LoadUint64(t.local.sleepers) == 0 {
		return // the usual case, whose cost does not depend on the number of peers
	}

	var arrived arrivals
	for _, p := range t.local.peers {
		h := p.header
		waitingFor := atomic.LoadUint64(&h.waitingFor)
		switch waitingFor {
		case awake:
			continue
		case singleRank + uint64(t.Identity().Rank):
			if !t.local.hasSetFlagFor(p) {
				continue
			}
		case allPeers:
			if !arrived.complete(&t.local, p) {
				continue // a rank that arrives later wakes p
			}
		default: // p waits for another rank
			continue
		}

		// Several ranks may find the same sleeper, and only one makes the system call. The swap also
		// fails if p has woken meanwhile; it then sees the flag before it sleeps again.
		claimed := atomic.CompareAndSwapUint64(&h.waitingFor, waitingFor, awake)
		if claimed {
			h.wake()
		}
	}
}

// flagSize is the size and the alignment of a flag in bytes.
const flagSize = 8

// awaitedFlag returns the flag that p has published as the one it sleeps on. ok is false if it is invalid, and the
// caller should then wake p, which is harmless.
func (g *localGroup) awaitedFlag(p *localPeer) (off, value uint64, ok bool) {
	off = atomic.LoadUint64(&p.header.flagOffset)
	value = atomic.LoadUint64(&p.header.flagValue)
	return off, value, off%flagSize == 0 && off <= uint64(len(g.controls[p.rank])-flagSize)
}

// hasSetFlagFor reports whether this rank has set the flag that p waits for.
func (g *localGroup) hasSetFlagFor(p *localPeer) bool {
	off, value, ok := g.awaitedFlag(p)
	return !ok || atomic.LoadUint64(wordOf(g.controls[g.t.Identity().Rank][off:])) >= value
}

// arrivals caches, for one call to Notify, which ranks have not yet set a flag, since sleepers
// usually wait for the same one. A rank that arrives after the count calls Notify itself.
type arrivals struct {
	off, value uint64 // the flag
	missing    int    // number of ranks that have not set the flag, capped at 2
	rank       int    // the first such rank
}

// complete reports whether all ranks other than p have set the flag that p waits for.
func (a *arrivals) complete(g *localGroup, p *localPeer) bool {
	off, value, ok := g.awaitedFlag(p)
	if !ok {
		return true
	}

	// The zero value of the cache is valid: no rank is missing from a flag with the value 0.
	if a.value != value || a.off != off {
		a.count(g, off, value)
	}
	onlySleeperMissing := a.missing == 1 && a.rank == p.rank
	return a.missing == 0 || onlySleeperMissing
}

// count fills the cache for the given flag. It stops at two missing ranks, because then every
// sleeper still waits for at least one of them.
func (a *arrivals) count(g *localGroup, off, value uint64) {
	*a = arrivals{off: off, value: value}
	for rank, control := range g.controls {
		isLocal := control != nil
		if !isLocal || atomic.LoadUint64(wordOf(control[off:])) >= value {
			continue
		}
		a.missing++
		if a.missing == 2 {
			return
		}
		a.rank = rank
	}
}

// Await implements [transport.SharedMemory]. Its states are drawn at [header].
func (t *Transport) Await(ctx context.Context, ranks []int, off int, value uint64) (bool, error) {
	g := &t.local
	c := condition{g: g, all: ranks, pending: ranks, off: off, value: value}
	if c.satisfied() {
		return true, nil
	}

	pendingAtStart := len(c.pending)
	if g.spin(&c) {
		return true, nil
	}
	return g.sleep(ctx, &c, pendingAtStart)
}

// condition is satisfied once the flag at off is at least value on all of the given ranks.
type condition struct {
	g       *localGroup
	all     []int
	pending []int   // suffix of all, starting at the first rank not yet seen to arrive
	next    *uint64 // flag of pending[0], or nil if it has not been looked up
	off     int
	value   uint64
}

// satisfied drops the ranks that have arrived from the front of c.pending, and reports whether none
// is left. Flags only grow, so a dropped rank needs no second look, and a poll that finds nothing
// new is a single load of a flag.
func (c *condition) satisfied() bool {
	for {
		if c.next != nil {
			if atomic.LoadUint64(c.next) < c.value {
				return false
			}
			c.pending = c.pending[1:]
			c.next = nil
		}
		if len(c.pending) == 0 {
			return true
		}
		c.next = c.flag(c.pending[0])
	}
}

// flag returns the awaited flag of rank.
func (c *condition) flag(rank int) *uint64 { return wordOf(c.g.controls[rank][c.off:]) }

// needs reports whether the waiter still needs rank to set its flag. Being in c.pending is not
// enough, because the ranks after the first may have arrived.
func (c *condition) needs(rank int) bool {
	return slices.Contains(c.pending, rank) && atomic.LoadUint64(c.flag(rank)) < c.value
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
	return singleRank + uint64(c.pending[0])
}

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

// sleep blocks until c is satisfied, ctx is done, Wake or Close is called, or a peer fails. It also
// returns after a timeout if the first pending rank has changed since Await began, so that the
// caller can report the current straggler.
func (g *localGroup) sleep(ctx context.Context, c *condition, pendingAtStart int) (bool, error) {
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
			return false, g.t.OpError("await", c.pending[0], transport.ErrClosed)
		}
		woken := g.woken.Swap(false)
		if woken || len(c.pending) < pendingAtStart {
			return false, nil
		}

		// Check the flags again after finding a failure: the peer may have set its flag and exited
		// since sleepOnce looked. The next sleepOnce then returns true at once.
		failed, cause := g.failedPeer(c)
		if cause != nil && !c.satisfied() {
			return false, g.t.OpError("await", failed, fmt.Errorf("%w (while waiting for rank %d)", cause, c.pending[0]))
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
//	3. load the flags again                 b. load waitingFor
//	4. sleep if futex is unchanged          c. increment futex and wake the waiter
//
// Either step 3 sees the flag, or step b sees the waiter. If step c falls between steps 3 and 4, the
// futex word has changed and the system call returns at once. Two more pairs work like steps 2 and 3:
//
//	the waiter stores   and then loads    in the opposite order
//	g.asleep            g.woken           localGroup.wake, on any goroutine of this process
//	waitingFor          peerClosed        localGroup.close, on a peer
//
// A rank that waits for a subset of its peers publishes the first pending one, and moves on to the
// next if that one arrives in the meantime. A rank that waits for all peers is woken by the last
// writer, which sees all flags set because it checks them after storing its own.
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
		published := c.waitingFor()
		atomic.StoreUint64(&h.waitingFor, published)
		fence()

		// Step 3.
		left := timeout - time.Since(start)
		if c.satisfied() {
			return true
		}
		if c.waitingFor() != published {
			continue // the published rank has just arrived, and the next one would not wake this rank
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
// Testing a liveness lock takes a system call, so a rank tests only two: that of the first pending
// rank and that of its own neighbor. It records a death in the peer's header for the other ranks.
func (g *localGroup) failedPeer(c *condition) (rank int, cause error) {
	for i, p := range g.peers {
		gone := atomic.LoadUint64(&p.header.dead) != 0
		if !gone && (p.rank == c.pending[0] || i == g.neighbor) {
			gone = !g.file.alive(p.index)
		}

		// Test the lock before closing. A peer that closes stores closing and then releases the lock,
		// so in the other order it could be taken for dead.
		closed := atomic.LoadUint64(&p.header.closing) != 0
		switch {
		case closed && c.needs(p.rank): // a rank may close as soon as it has set the flag
			return p.rank, transport.ErrPeerClosed
		case !closed && gone:
			atomic.StoreUint64(&p.header.dead, 1)
			return p.rank, transport.ErrPeerLost
		}
	}
	return -1, nil
}
