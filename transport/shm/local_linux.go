package shm

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// localGroup is a rank's shared-memory state. The transport's owner accesses it without locking;
// the fields that other goroutines use are atomic, guarded by mu, or constant from Map to Unmap.
//
//	        beginSetup               attach            close            Unmap
//	open  ------------>  in Map  ----------->  mapped  ----->  closed  ------>  unmapped
//	  |                    |                                     ^
//	  +--------------------+-------------------------------------+
//	                     close, which cancels a running Map
//
// Any goroutine may close the group, and the owner makes the other transitions. That is why close
// unmaps nothing: the owner may still be reading a control segment. A Map that fails skips attach,
// and leaves nothing to unmap.
type localGroup struct {
	t            *shmTransport
	rank         int
	peers        []*localPeer // sorted by rank
	neighbor     int          // index in peers of the rank whose liveness this rank always checks
	controls     [][]byte     // control segments by rank; nil before Map
	flags        []uint64     // the control segment of this rank
	sleepers     *uint64      // see header
	spinner      spinwait.Spinner
	firstSleep   time.Duration // initial futex timeout
	crowdedWaits uint          // see spreadOut
	waker        peerWaker

	arena      *arena                // of this process; nil before Map and after Unmap
	ctxWatcher stream.ContextWatcher // interrupts Await when its context is done

	mu      sync.Mutex
	regions map[uint64][]*region // open regions from Share, by segment offset
	file    *controlFile         // nil before Map and after Unmap
	header  *header              // of this rank
	spareFD int                  // freed when Map begins, so that a rank out of descriptors can accept a status query

	// These fields pass connections from the listener to Map. They are also guarded by mu.
	conns     []setupConn
	handled   int                     // number of conns that newConns has returned
	connReady chan struct{}           // capacity 1; signaled when conns grows
	result    setupMsg                // outcome of Map; zero until it finishes
	cancel    context.CancelCauseFunc // cancels Map

	closed atomic.Bool
	woken  atomic.Bool // a call to wake has not yet made an Await return
	asleep atomic.Bool // the owner is in sleepOnce
}

// localPeer is another local rank and this rank's mappings of its memory.
type localPeer struct {
	rank   int
	index  int // position among the local ranks
	header *header
	memory viewCache
	pid    int // 0 if the process is in another PID namespace
}

// setupConn is an accepted connection with joinIndex or statusIndex.
type setupConn struct {
	nc   *net.UnixConn
	rank int
}

// open initializes the group of a new transport.
func (g *localGroup) open(t *shmTransport) error {
	g.t = t
	g.ctxWatcher.Wake = g.wake
	g.connReady = make(chan struct{}, 1)
	g.regions = map[uint64][]*region{}

	var err error
	g.spareFD, err = openPlaceholderFD()
	return err
}

// divert takes over an incoming connection if it belongs to the setup, and reports whether it did.
// The listener calls it on another goroutine, before, during or after Map.
func (t *shmTransport) divert(nc net.Conn, peer transport.Peer) bool {
	unixConn, ok := nc.(*net.UnixConn)
	isSetupIndex := peer.Index == joinIndex || peer.Index == statusIndex
	if !ok || !isSetupIndex {
		return false
	}

	stream.AcceptDiverted(nc)
	t.local.addConn(setupConn{nc: unixConn, rank: peer.Rank})
	return true
}

// addConn keeps a setup connection until Map has a result for it. If it is too late for that,
// addConn answers at once.
func (g *localGroup) addConn(conn setupConn) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.hasResult() || g.closed.Load() {
		g.sendResult(conn.nc)
		return
	}

	g.conns = append(g.conns, conn)
	select {
	case g.connReady <- struct{}{}:
	default: // a signal is already pending
	}
}

// newConns returns the connections accepted since the last call. They stay in g.conns, so that
// finishSetup or close closes them.
func (g *localGroup) newConns() []setupConn {
	g.mu.Lock()
	defer g.mu.Unlock()
	conns := g.conns[g.handled:]
	g.handled = len(g.conns)
	return conns
}

// beginSetup releases the spare descriptor and arranges for Close to call cancel. It reports
// whether the transport is still open.
func (g *localGroup) beginSetup(cancel context.CancelCauseFunc) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.cancel = cancel
	closeFD(g.spareFD)
	g.spareFD = -1
	return !g.closed.Load()
}

// finishSetup sends the outcome of Map on all current and future setup connections.
func (g *localGroup) finishSetup(result setupMsg) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.result = result
	for _, conn := range g.conns {
		g.sendResult(conn.nc)
	}
	g.conns = nil
	g.handled = 0
}

// hasResult reports whether finishSetup has been called. The caller holds g.mu.
func (g *localGroup) hasResult() bool { return g.result.kind != 0 }

// sendResult sends the outcome of Map, if known, and closes nc. The caller holds g.mu. It does not
// block, since all setup messages together fit in the socket buffer.
func (g *localGroup) sendResult(nc *net.UnixConn) {
	if g.hasResult() {
		_ = g.result.send(nc) // Await detects a peer that has died
	}
	nc.Close()
}

// attach installs the result of s. On success it takes ownership of the control file and arenas.
// controlSize is the size that the caller of Map asked for, before rounding.
func (g *localGroup) attach(s *setup, controlSize int) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed.Load() {
		return g.t.OpError("map", -1, transport.ErrClosed)
	}

	me := s.file.me
	g.rank = s.ranks[me]
	g.file = s.file
	g.header = s.file.header(me)
	g.sleepers = &s.file.header(0).sleepers
	g.arena = s.arenas[me]
	g.arena.subscribe(&g.header.arenaEpoch)

	// Every rank has filled in its header before sending its arena, so plain loads suffice.
	for i, rank := range s.ranks {
		g.controls[rank] = s.file.control(i)[:controlSize:controlSize]
		if i == me {
			g.flags = mem.SliceOf[uint64](s.file.control(i))
			continue
		}
		h := s.file.header(i)
		g.peers = append(g.peers, &localPeer{
			rank:   rank,
			index:  i,
			header: h,
			memory: viewCache{arena: s.arenas[i]},
			pid:    visiblePID(h.pid, h.pidNS, g.header.pidNS),
		})
	}

	// The neighbor is the next local rank, cyclically. It has index me, because peers omits this rank.
	// The last rank wraps around to 0, and max covers a rank without peers.
	g.neighbor = me % max(1, len(g.peers))
	return nil
}

// ControlSegment implements [extension.SharedMemory].
func (t *shmTransport) ControlSegment(rank int) []byte { return t.local.controls[rank] }

// peer returns the local peer with the given rank, or nil.
func (g *localGroup) peer(rank int) *localPeer {
	for _, p := range g.peers {
		if p.rank == rank {
			return p
		}
	}
	return nil
}

// wake makes the current or next Await return. Any goroutine may call it.
func (g *localGroup) wake() {
	// The owner stores asleep and then loads woken, so at least one side sees the other.
	g.woken.Store(true)
	if !g.asleep.Load() {
		return
	}

	// The owner may have woken and called Unmap since. The lock keeps the header mapped.
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.header != nil {
		g.header.wake()
	}
}

// close cancels a running Map, releases the liveness lock and wakes all sleeping peers. Unless
// graceful is set, they treat the rank as dead.
func (g *localGroup) close(graceful bool) {
	wasClosed := g.closed.Swap(true)
	if wasClosed {
		return
	}
	g.wake() // after the store, so that the owner finds the group closed when it wakes

	g.mu.Lock()
	defer g.mu.Unlock()
	g.abortSetup()
	if g.file != nil {
		g.announceClose(graceful)
	}
}

// abortSetup closes the setup connections and cancels a running Map. The caller holds g.mu.
func (g *localGroup) abortSetup() {
	for _, conn := range g.conns {
		conn.nc.Close()
	}
	g.conns = nil
	g.handled = 0

	closeFD(g.spareFD)
	g.spareFD = -1
	if g.cancel != nil {
		g.cancel(transport.ErrClosed)
	}
}

// announceClose tells the peers that this rank is gone. The caller holds g.mu.
func (g *localGroup) announceClose(graceful bool) {
	// A peer that finds the lock released while closing is 0 takes this rank for dead.
	if graceful {
		atomic.StoreUint64(&g.header.closing, 1)
	}
	_ = g.file.lock(unix.F_UNLCK)

	// Make the peers call failedPeer now instead of at their next timeout. One that is about to sleep
	// stores waitingFor and then loads peerClosed, so at least one side sees the other.
	for _, p := range g.peers {
		atomic.StoreUint32(&p.header.peerClosed, 1)
		fence()
		if atomic.LoadUint64(&p.header.waitingFor) != awake {
			p.header.wake()
		}
	}
}

// Unmap implements [extension.SharedMemory].
func (t *shmTransport) Unmap() error {
	g := &t.local
	g.ctxWatcher.Stop()
	g.waker.stop(g.header) // it sleeps on a word of the control file

	var errs []error
	for _, p := range g.peers {
		errs = append(errs, p.memory.close())
	}

	// Other goroutines reach the control file through wake and close, which take the lock, and through
	// the arena's subscription.
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.file != nil {
		g.arena.unsubscribe(&g.header.arenaEpoch)
		g.arena.release()
		errs = append(errs, g.file.close())
	}
	g.file = nil
	g.header = nil
	g.arena = nil
	g.peers = nil
	g.flags = nil
	clear(g.controls)
	return errors.Join(errs...)
}
