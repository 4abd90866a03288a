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

// team is the ranks of the host with which this one shares memory. The
// Transport's owner owns it; what Wake and Close touch is atomic or under mu.
type team struct {
	t         *Transport
	others    []*member // by rank
	neighbour int       // whose life this rank watches, among others
	boards    [][]byte  // by rank; nil before Assemble
	turns     spinwait.Turns
	napFor    time.Duration // the first of a sleep's naps

	regions map[uint64]*region    // this rank's, by segment
	follow  stream.ContextWatcher // wakes the owner
	stale   []*segment            // views whose owner has closed them

	mu     sync.Mutex
	memory *memory // nil before Assemble and after Disband
	header *header // of this rank
	spare  int     // keeps a place for the descriptor with which the rank can say that it has no more
	formation

	closed atomic.Bool
	woken  atomic.Bool
	asleep atomic.Bool
}

// formation is how far Assemble is.
type formation struct {
	joined []joining
	met    int           // how many of them newcomers has returned
	news   chan struct{} // has room for one: somebody has joined
	end    note          // what others are told who ask. It has no kind before
	quit   context.CancelCauseFunc
}

// member is another rank of the team, and what this one has mapped of its memory.
type member struct {
	rank   int
	number int // among the members
	header *header
	pid    int                 // 0 when its process is of another namespace
	views  map[uint64]*segment // by name
	closed uint64              // the header's, when views were compared last
}

// header is what others need to wake a rank and to use its memory. The fields lie on cache lines of
// their own.
type header struct {
	bed uint64 // whether the rank sleeps, and for which member. Others wake it by storing awake
	_   [15]uint64

	// off and value are what it waits for on all boards; see nap.
	off, value uint64
	_          [14]uint64

	bell  uint32 // the futex on which it sleeps; others count it up
	leave uint32 // 1 when one of them has left since it looked
	_     [30]uint32

	closed uint64 // segments that the rank has closed
	left   uint64 // 1 when it has left on purpose
	dead   uint64 // 1 when another has found that its process ended
	space  uint64 // its pid namespace
	pid    uint64 // its process; the last to be set while the team is made
}

// headerSize is the room for a header: whole cache lines, and those that are fetched with them.
const headerSize = 512

func (m *team) open(t *Transport) (err error) {
	m.t = t
	m.follow.Wake = m.wake
	m.news = make(chan struct{}, 1)
	m.regions = map[uint64]*region{}
	m.spare, err = unix.Eventfd(0, unix.EFD_CLOEXEC)
	return err
}

// joining is a connection whose other end wants to be a member, or to know why this rank does not come.
type joining struct {
	nc   *net.UnixConn
	rank int
}

// divert takes a connection of the team's from the listener.
func (t *Transport) divert(nc net.Conn, peer transport.Peer) bool {
	u, ok := nc.(*net.UnixConn)
	if !ok || peer.Lane != joinLane && peer.Lane != askLane {
		return false
	}
	stream.AcceptDiverted(nc)
	m := &t.team
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.end.kind != 0 || m.closed.Load() {
		m.tell(u)
		return true
	}
	m.joined = append(m.joined, joining{u, peer.Rank})
	select {
	case m.news <- struct{}{}:
	default:
	}
	return true
}

// newcomers are those who have joined since the last call.
func (m *team) newcomers() []joining {
	m.mu.Lock()
	defer m.mu.Unlock()
	js := m.joined[m.met:]
	m.met = len(m.joined)
	return js
}

// begin opens the doors for Assemble, which quit ends. It says whether the transport is open.
func (m *team) begin(quit context.CancelCauseFunc) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.quit = quit
	closeFD(m.spare)
	m.spare = -1
	return !m.closed.Load()
}

// conclude tells all who have joined, and who ask later, how Assemble ended.
func (m *team) conclude(end note) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.end = end
	for _, j := range m.joined {
		m.tell(j.nc)
	}
	m.joined, m.met = nil, 0
}

// tellTime is how long somebody has to take a word for which the system has room.
const tellTime = 3 * time.Second

// tell ends a connection, with a word about how Assemble ended if it has.
func (m *team) tell(nc *net.UnixConn) {
	if m.end.kind != 0 {
		nc.SetDeadline(time.Now().Add(tellTime))
		_ = m.end.send(nc, -1) // who has died is noticed later
	}
	nc.Close()
}

// enter makes memory the team's.
func (m *team) enter(memory *memory, ranks []int, boardSize int) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed.Load() {
		return m.t.OpError("assemble", -1, transport.ErrClosed)
	}
	m.memory, m.header = memory, memory.header(memory.me)
	for i, rank := range ranks {
		m.boards[rank] = memory.boardOf(i)[:boardSize:boardSize]
		if i == memory.me {
			continue
		}
		p := &member{rank: rank, number: i, header: memory.header(i), views: map[uint64]*segment{}}
		if p.header.space == m.header.space && p.header.space != 0 {
			p.pid = int(p.header.pid)
		}
		m.others = append(m.others, p)
	}
	m.neighbour = memory.me % max(1, len(m.others)) // the next member
	return nil
}

// Board is a member's board.
func (t *Transport) Board(rank int) []byte { return t.team.boards[rank] }

// member finds the member with that rank, or nil.
func (m *team) member(rank int) *member {
	for _, p := range m.others {
		if p.rank == rank {
			return p
		}
	}
	return nil
}

// wake makes the current or next Await return.
func (m *team) wake() {
	m.woken.Store(true)
	if m.asleep.Load() {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.header != nil {
			m.header.ring()
		}
	}
}

// ring wakes whoever sleeps on the bell.
func (h *header) ring() {
	atomic.AddUint32(&h.bell, 1)
	futexWake(&h.bell)
}

// leave ends this rank's lock, with a goodbye if that is on purpose, and wakes all who may wait for it.
func (m *team) leave(goodbye bool) {
	if m.closed.Swap(true) {
		return
	}
	m.wake()
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, j := range m.joined {
		j.nc.Close()
	}
	m.joined, m.met = nil, 0
	closeFD(m.spare)
	m.spare = -1
	if m.quit != nil {
		m.quit(transport.ErrClosed)
	}
	if m.memory == nil {
		return
	}
	if goodbye {
		atomic.StoreUint64(&m.header.left, 1)
	}
	_ = m.memory.lock(unix.F_UNLCK) // of a lock that exists
	for _, p := range m.others {
		atomic.StoreUint32(&p.header.leave, 1)
		if atomic.LoadUint64(&p.header.bed) != awake {
			p.header.ring()
		}
	}
}

// Disband unmaps the boards and views.
func (t *Transport) Disband() error {
	m := &t.team
	m.follow.Stop()
	errs := []error{m.sweep()}
	for _, p := range m.others {
		for _, v := range p.views {
			errs = append(errs, v.close())
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.memory != nil {
		errs = append(errs, m.memory.close())
	}
	m.memory, m.header, m.others = nil, nil, nil
	clear(m.boards)
	return errors.Join(errs...)
}

// pidSpace is the number of this process's pid namespace, or 0.
func pidSpace() uint64 {
	var st unix.Stat_t
	if unix.Stat("/proc/self/ns/pid", &st) != nil {
		return 0
	}
	return st.Ino
}

// sign says whose header h is.
func (h *header) sign() {
	h.space = pidSpace()
	atomic.StoreUint64(&h.pid, uint64(os.Getpid()))
}
