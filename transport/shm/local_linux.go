package shm

import (
	"context"
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// localGroup is a rank's shared-memory state. The transport's owner accesses it without locking;
// the fields that Wake and Close use are atomic or guarded by mu.
type localGroup struct {
	t          *Transport
	peers      []*localPeer // sorted by rank
	neighbor   int          // index of the peer whose liveness this rank always checks
	controls   [][]byte     // control segments by rank; nil before Map
	spinner    spinwait.Spinner
	firstSleep time.Duration // initial futex timeout
	waker      peerWaker

	arena      *arena                // of this process; nil before Map and after Unmap
	regions    map[uint64][]*region  // open regions from Share, by segment offset
	ctxWatcher stream.ContextWatcher // interrupts Await when its context is done
	stale      []*segment            // views of freed segments, still mapped

	mu      sync.Mutex
	file    *controlFile // nil before Map and after Unmap
	header  *header      // of this rank
	spareFD int          // held until Map, so that a rank out of descriptors can accept a status query

	// These fields pass connections from the listener to Map. They are also guarded by mu.
	conns     []setupConn
	handled   int           // number of conns that newConns has returned
	connReady chan struct{} // capacity 1; signaled when conns grows
	result    setupMsg      // outcome of Map; zero until it finishes
	cancel    context.CancelCauseFunc

	closed atomic.Bool
	woken  atomic.Bool
	asleep atomic.Bool
}

// localPeer is another local rank and this rank's mappings of its memory.
type localPeer struct {
	rank   int
	index  int // position among the local ranks
	header *header
	arena  *arena
	pid    int                 // 0 if the process is in another PID namespace
	views  map[uint64]*segment // by segment offset
	freed  uint64              // header.freed when views was last validated
}

// header is the transport's per-rank state in the control file. The padding prevents false sharing.
type header struct {
	waitingFor uint64 // awake, allPeers or 2+rank; the waking peer resets it to awake
	_          [15]uint64

	// off and value describe the flag that the rank waits for; see sleepOnce.
	off, value uint64
	_          [14]uint64

	futex      uint32 // incremented to wake the rank
	peerExited uint32 // 1 if a peer has closed since the rank last checked
	wakeWanted uint32 // 1 during an OnPeerWake request; the waking peer resets it
	peerWakes  uint32 // futex of the peerWaker
	_          [28]uint32

	freed   uint64 // incremented whenever the rank's process frees or revokes a segment
	closing uint64 // 1 if the rank closed gracefully
	dead    uint64 // 1 if a peer found that the process has exited
	stage   uint64 // progress of Map: 0, stageControl or stageArenas
	arena   uint64 // index of the rank's arena in msgArenas; written by the leader
	pidNS   uint64 // inode of the PID namespace, or 0 if unknown
	pid     uint64
}

// headerSize is the space per header, a multiple of the 128 bytes that CPUs prefetch together.
const headerSize = 512

func (g *localGroup) open(t *Transport) (err error) {
	g.t = t
	g.ctxWatcher.Wake = g.wake
	g.connReady = make(chan struct{}, 1)
	g.regions = map[uint64][]*region{}
	g.spareFD, err = unix.Eventfd(0, unix.EFD_CLOEXEC)
	return err
}

// setupConn is an accepted connection on joinLane or statusLane.
type setupConn struct {
	nc   *net.UnixConn
	rank int
}

// divert takes over an incoming connection if it is on a setup lane, and reports whether it did.
func (t *Transport) divert(nc net.Conn, peer transport.Peer) bool {
	u, ok := nc.(*net.UnixConn)
	if !ok || peer.Lane != joinLane && peer.Lane != statusLane {
		return false
	}
	stream.AcceptDiverted(nc)
	g := &t.local
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.result.kind != 0 || g.closed.Load() {
		g.sendResult(u)
		return true
	}
	g.conns = append(g.conns, setupConn{u, peer.Rank})
	select {
	case g.connReady <- struct{}{}:
	default:
	}
	return true
}

// newConns returns the connections accepted since the last call.
func (g *localGroup) newConns() []setupConn {
	g.mu.Lock()
	defer g.mu.Unlock()
	js := g.conns[g.handled:]
	g.handled = len(g.conns)
	return js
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
	g.conns, g.handled = nil, 0
}

// sendResult sends the outcome of Map, if known, and closes nc. It does not block, since all setup
// messages together fit in the socket buffer.
func (g *localGroup) sendResult(nc *net.UnixConn) {
	if g.result.kind != 0 {
		_ = g.result.send(nc) // Await detects a peer that has died
	}
	nc.Close()
}

// attach installs the result of s. On success it takes ownership of the control file and arenas.
func (g *localGroup) attach(s *setup, controlSize int) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed.Load() {
		return g.t.OpError("map", -1, transport.ErrClosed)
	}
	file := s.file
	g.file, g.header, g.arena = file, file.header(file.me), s.arenas[file.me]
	g.arena.subscribe(&g.header.freed)
	for i, rank := range s.ranks {
		g.controls[rank] = file.control(i)[:controlSize:controlSize]
		if i == file.me {
			continue
		}
		p := &localPeer{rank: rank, index: i, header: file.header(i), arena: s.arenas[i], views: map[uint64]*segment{}}
		if p.header.pidNS == g.header.pidNS && p.header.pidNS != 0 {
			p.pid = int(p.header.pid)
		}
		g.peers = append(g.peers, p)
	}
	g.neighbor = file.me % max(1, len(g.peers)) // the next local rank, cyclically
	return nil
}

// ControlSegment implements [transport.SharedMemory].
func (t *Transport) ControlSegment(rank int) []byte { return t.local.controls[rank] }

// peer returns the local peer with the given rank, or nil.
func (g *localGroup) peer(rank int) *localPeer {
	for _, p := range g.peers {
		if p.rank == rank {
			return p
		}
	}
	return nil
}

// wake makes the current or next Await return.
func (g *localGroup) wake() {
	g.woken.Store(true)
	if g.asleep.Load() {
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.header != nil {
			g.header.wake()
		}
	}
}

// wake wakes the rank if it sleeps on its futex.
func (h *header) wake() {
	atomic.AddUint32(&h.futex, 1)
	futexWake(&h.futex)
}

// close cancels a running Map, releases the liveness lock and wakes all sleeping peers. Unless
// graceful is set, they treat the rank as dead.
func (g *localGroup) close(graceful bool) {
	if g.closed.Swap(true) {
		return
	}
	g.wake()
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, conn := range g.conns {
		conn.nc.Close()
	}
	g.conns, g.handled = nil, 0
	closeFD(g.spareFD)
	g.spareFD = -1
	if g.cancel != nil {
		g.cancel(transport.ErrClosed)
	}
	if g.file == nil {
		return
	}
	if graceful {
		atomic.StoreUint64(&g.header.closing, 1)
	}
	_ = g.file.lock(unix.F_UNLCK)
	for _, p := range g.peers {
		atomic.StoreUint32(&p.header.peerExited, 1)
		if atomic.LoadUint64(&p.header.waitingFor) != awake {
			p.header.wake()
		}
	}
}

// Unmap implements [transport.SharedMemory].
func (t *Transport) Unmap() error {
	g := &t.local
	g.ctxWatcher.Stop()
	g.waker.stop(g.header)
	errs := []error{g.unmapStale()}
	for _, p := range g.peers {
		for _, v := range p.views {
			errs = append(errs, v.unmap())
		}
		p.arena.release()
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.file != nil {
		g.arena.unsubscribe(&g.header.freed)
		g.arena.release()
		errs = append(errs, g.file.close())
	}
	g.file, g.header, g.arena, g.peers = nil, nil, nil, nil
	clear(g.controls)
	return errors.Join(errs...)
}

// pidNamespace returns the inode of this process's PID namespace, or 0 if it is unknown.
func pidNamespace() uint64 {
	var st unix.Stat_t
	if unix.Stat("/proc/self/ns/pid", &st) != nil {
		return 0
	}
	return st.Ino
}

// setPID records the calling process in h.
func (h *header) setPID() {
	h.pidNS = pidNamespace()
	atomic.StoreUint64(&h.pid, uint64(os.Getpid()))
}

// dropStaleViews moves the views of segments that p has freed to g.stale. They stay mapped until
// unmapStale.
func (g *localGroup) dropStaleViews(p *localPeer) {
	freed := atomic.LoadUint64(&p.header.freed)
	if freed == p.freed {
		return
	}
	p.freed = freed
	for off, v := range p.views {
		if p.arena.segmentLen(v.off) == 0 {
			delete(p.views, off)
			g.stale = append(g.stale, v)
		}
	}
}

// unmapStale unmaps the views of freed segments, which must no longer be in use.
func (g *localGroup) unmapStale() error {
	var errs []error
	for _, s := range g.stale {
		errs = append(errs, s.unmap())
	}
	g.stale = g.stale[:0]
	return errors.Join(errs...)
}
