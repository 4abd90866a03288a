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

	"github.com/ringo-ccl/ringo/internal/spinwait"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// localGroup is the ranks of the host with which this one shares memory. The
// Transport's owner owns it; what Wake and Close touch is atomic or under mu.
type localGroup struct {
	t          *Transport
	peers      []*localPeer // by rank
	neighbor   int          // whose life this rank watches, among others
	controls   [][]byte     // by rank; nil before Assemble
	spinner    spinwait.Spinner
	firstSleep time.Duration // the first of a sleep's naps

	arena      *arena                // of this process; nil before Map and after Unmap
	regions    map[uint64][]*region  // open regions from Share, by segment offset
	ctxWatcher stream.ContextWatcher // wakes the owner
	stale      []*segment            // views whose owner has closed them

	mu      sync.Mutex
	file    *controlFile // nil before Assemble and after Disband
	header  *header      // of this rank
	spareFD int          // keeps a place for the descriptor with which the rank can say that it has no more
	setupState

	closed atomic.Bool
	woken  atomic.Bool
	asleep atomic.Bool
}

// setupState is how far Assemble is.
type setupState struct {
	conns     []setupConn
	handled   int           // how many of them newcomers has returned
	connReady chan struct{} // has room for one: somebody has joined
	result    setupMsg      // what others are told who ask. It has no kind before
	cancel    context.CancelCauseFunc
}

// localPeer is another rank of the team, and what this one has mapped of its memory.
type localPeer struct {
	rank   int
	index  int // among the members
	header *header
	arena  *arena
	pid    int                 // 0 when its process is of another namespace
	views  map[uint64]*segment // by name
	freed  uint64              // the header's, when views were compared last
}

// header is what others need to wake a rank and to use its memory. The fields lie on cache lines of
// their own.
type header struct {
	waitingFor uint64 // whether the rank sleeps, and for which member. Others wake it by storing awake
	_          [15]uint64

	// off and value are what it waits for on all boards; see nap.
	off, value uint64
	_          [14]uint64

	futex      uint32 // the futex on which it sleeps; others count it up
	peerExited uint32 // 1 when one of them has left since it looked
	_          [30]uint32

	freed   uint64 // segments that the rank has closed
	closing uint64 // 1 when it has left on purpose
	dead    uint64 // 1 when another has found that its process ended
	stage   uint64 // progress of Map: 0, stageControl or stageArenas
	arena   uint64 // index of the rank's arena in msgArenas; written by the leader
	pidNS   uint64 // its pid namespace
	pid     uint64 // its process; the last to be set while the team is made
}

// headerSize is the room for a header: whole cache lines, and those that are fetched with them.
const headerSize = 512

func (m *localGroup) open(t *Transport) (err error) {
	m.t = t
	m.ctxWatcher.Wake = m.wake
	m.connReady = make(chan struct{}, 1)
	m.regions = map[uint64][]*region{}
	m.spareFD, err = unix.Eventfd(0, unix.EFD_CLOEXEC)
	return err
}

// setupConn is a connection whose other end wants to be a member, or to know why this rank does not come.
type setupConn struct {
	nc   *net.UnixConn
	rank int
}

// divert takes a connection of the team's from the listener.
func (t *Transport) divert(nc net.Conn, peer transport.Peer) bool {
	u, ok := nc.(*net.UnixConn)
	if !ok || peer.Lane != joinLane && peer.Lane != statusLane {
		return false
	}
	stream.AcceptDiverted(nc)
	m := &t.local
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.result.kind != 0 || m.closed.Load() {
		m.sendResult(u)
		return true
	}
	m.conns = append(m.conns, setupConn{u, peer.Rank})
	select {
	case m.connReady <- struct{}{}:
	default:
	}
	return true
}

// newConns are those who have joined since the last call.
func (m *localGroup) newConns() []setupConn {
	m.mu.Lock()
	defer m.mu.Unlock()
	js := m.conns[m.handled:]
	m.handled = len(m.conns)
	return js
}

// beginSetup opens the doors for Assemble, which quit ends. It says whether the transport is open.
func (m *localGroup) beginSetup(cancel context.CancelCauseFunc) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.cancel = cancel
	closeFD(m.spareFD)
	m.spareFD = -1
	return !m.closed.Load()
}

// finishSetup tells all who have joined, and who ask later, how Assemble ended.
func (m *localGroup) finishSetup(result setupMsg) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.result = result
	for _, j := range m.conns {
		m.sendResult(j.nc)
	}
	m.conns, m.handled = nil, 0
}

// resultTimeout is how long somebody has to take a word for which the system has room.
const resultTimeout = 3 * time.Second

// sendResult ends a connection, with a word about how Assemble ended if it has.
func (m *localGroup) sendResult(nc *net.UnixConn) {
	if m.result.kind != 0 {
		nc.SetDeadline(time.Now().Add(resultTimeout))
		_ = m.result.send(nc) // who has died is noticed later
	}
	nc.Close()
}

// attach makes memory the team's.
func (m *localGroup) attach(s *setup, controlSize int) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed.Load() {
		return m.t.OpError("map", -1, transport.ErrClosed)
	}
	file := s.file
	m.file, m.header, m.arena = file, file.header(file.me), s.arenas[file.me]
	m.arena.subscribe(m.header)
	for i, rank := range s.ranks {
		m.controls[rank] = file.control(i)[:controlSize:controlSize]
		if i == file.me {
			continue
		}
		p := &localPeer{rank: rank, index: i, header: file.header(i), arena: s.arenas[i], views: map[uint64]*segment{}}
		if p.header.pidNS == m.header.pidNS && p.header.pidNS != 0 {
			p.pid = int(p.header.pid)
		}
		m.peers = append(m.peers, p)
	}
	m.neighbor = file.me % max(1, len(m.peers)) // the next member
	return nil
}

// ControlSegment is a member's board.
func (t *Transport) ControlSegment(rank int) []byte { return t.local.controls[rank] }

// peer finds the member with that rank, or nil.
func (m *localGroup) peer(rank int) *localPeer {
	for _, p := range m.peers {
		if p.rank == rank {
			return p
		}
	}
	return nil
}

// wake makes the current or next Await return.
func (m *localGroup) wake() {
	m.woken.Store(true)
	if m.asleep.Load() {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.header != nil {
			m.header.wake()
		}
	}
}

// wake wakes whoever sleeps on the bell.
func (h *header) wake() {
	atomic.AddUint32(&h.futex, 1)
	futexWake(&h.futex)
}

// close ends this rank's lock, with a goodbye if that is on purpose, and wakes all who may wait for it.
func (m *localGroup) close(graceful bool) {
	if m.closed.Swap(true) {
		return
	}
	m.wake()
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, j := range m.conns {
		j.nc.Close()
	}
	m.conns, m.handled = nil, 0
	closeFD(m.spareFD)
	m.spareFD = -1
	if m.cancel != nil {
		m.cancel(transport.ErrClosed)
	}
	if m.file == nil {
		return
	}
	if graceful {
		atomic.StoreUint64(&m.header.closing, 1)
	}
	_ = m.file.lock(unix.F_UNLCK) // of a lock that exists
	for _, p := range m.peers {
		atomic.StoreUint32(&p.header.peerExited, 1)
		if atomic.LoadUint64(&p.header.waitingFor) != awake {
			p.header.wake()
		}
	}
}

// Unmap unmaps the boards and views.
func (t *Transport) Unmap() error {
	m := &t.local
	m.ctxWatcher.Stop()
	errs := []error{m.unmapStale()}
	for _, p := range m.peers {
		for _, v := range p.views {
			errs = append(errs, v.unmap())
		}
		p.arena.release()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.file != nil {
		m.arena.unsubscribe(m.header)
		m.arena.release()
		errs = append(errs, m.file.close())
	}
	m.file, m.header, m.arena, m.peers = nil, nil, nil, nil
	clear(m.controls)
	return errors.Join(errs...)
}

// pidNamespace is the number of this process's pid namespace, or 0.
func pidNamespace() uint64 {
	var st unix.Stat_t
	if unix.Stat("/proc/self/ns/pid", &st) != nil {
		return 0
	}
	return st.Ino
}

// setPID says whose header h is.
func (h *header) setPID() {
	h.pidNS = pidNamespace()
	atomic.StoreUint64(&h.pid, uint64(os.Getpid()))
}

// dropStaleViews moves the views of segments that p has freed to m.stale. They stay mapped until
// unmapStale.
func (m *localGroup) dropStaleViews(p *localPeer) {
	freed := atomic.LoadUint64(&p.header.freed)
	if freed == p.freed {
		return
	}
	p.freed = freed
	for off, v := range p.views {
		if p.arena.segmentLen(v.off) == 0 {
			delete(p.views, off)
			m.stale = append(m.stale, v)
		}
	}
}

// unmapStale unmaps the views of freed segments, which must no longer be in use.
func (m *localGroup) unmapStale() error {
	var errs []error
	for _, s := range m.stale {
		errs = append(errs, s.unmap())
	}
	m.stale = m.stale[:0]
	return errors.Join(errs...)
}
