package stream

import (
	"fmt"
	"log/slog"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/spinwait"
	"github.com/ringo-ccl/ringo/internal/wire"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// queueDepth is how many sends and how many receives a connection holds.
const queueDepth = 64

// Config says what kind of socket a Transport uses. Name and Purpose must be
// given; the rest may be left out.
type Config struct {
	// Name is the transport's, for errors and logs.
	Name string
	// Purpose keeps a proof of the job's token for this protocol from being one
	// for another.
	Purpose string
	// SetOptions sets options on the descriptor of a new connection, which nc still
	// shares.
	SetOptions func(fd int, nc net.Conn, peerTimeout time.Duration)
	// AckState says how many bytes the peer has acknowledged so far, and whether it should acknowledge more.
	AckState func(fd int) (acknowledged uint64, owes bool)
	// Probe finds out, while the caller goes on, whether the host of a silent peer answers short frames.
	Probe func(fd int, within time.Duration) (answers *atomic.Bool)
	// CheckPeer refuses a rank that has proved itself.
	CheckPeer func(nc net.Conn, peer transport.Peer) error
	// Divert takes a connection whose peer has proved itself, instead of Accept,
	// if its lane is at least DivertFrom; ok is false when it does not want it.
	Divert func(nc net.Conn, peer transport.Peer) (ok bool)
}

// FirstDivertedLane is the first lane that is not an ordinary connection's.
const FirstDivertedLane = 1 << 30

// Transport is one rank's sockets: all of a transport.Transport but how to listen
// and to dial. mu serialises its owner with Close, the only method besides Wake
// that another goroutine may call.
type Transport struct {
	cfg Config
	id  transport.Identity
	log *slog.Logger

	mu       sync.Mutex
	conns    []*conn
	done     transport.CompletionQueue
	closed   bool
	listener *listener // to close with the transport
	vec      vector    // the one system call in flight
	sendBuf  [wire.FrameSize + maxCoalescedSend]byte

	spinner        spinwait.Spinner
	localRank      int // of this rank among those of the machine, see Among
	localSize      int
	waiter         waiter
	lastStallCheck time.Time // when it last looked for silent peers
	woken          atomic.Bool
}

// Open makes a Transport without connections. It takes no descriptor before it is needed.
func Open(cfg Config, id transport.Identity) *Transport {
	t := &Transport{cfg: cfg, id: id, log: id.Logger}
	t.spinner = spinwait.Spinner{MaxSpin: transport.SpinDuration, Oversubscribed: id.WorldSize > runtime.NumCPU(), MaxIdleYields: 8, OnContention: t.MoveToHomeCPU}
	if t.log == nil {
		t.log = slog.New(slog.DiscardHandler)
	}
	if t.id.PeerTimeout == 0 {
		t.id.PeerTimeout = transport.DefaultPeerTimeout
	}
	t.waiter.ctxWatcher.Wake = t.Wake
	return t
}

// Caps says that any host memory can be sent.
func (t *Transport) Caps() transport.Caps {
	return transport.Caps{Name: t.cfg.Name, Kinds: []mem.Kind{mem.Host, mem.Pinned}, MaxMessage: wire.MaxPayload, QueueDepth: queueDepth}
}

// Poll writes and reads what the sockets take and hold, unless there are completions
// already. Without room for any it does so all the same.
func (t *Transport) Poll(done []transport.Completion) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.closed && (len(done) == 0 || !t.done.Ready()) {
		t.progress()
	}
	return t.done.Take(done), nil
}

// progress moves what can be moved without blocking.
func (t *Transport) progress() {
	for _, c := range t.conns {
		if c.sends.n > 0 {
			c.progressSends()
		}
		if c.recvs.n > 0 {
			c.progressRecvs()
		}
	}
}

// Wake makes the current or next Wait return.
func (t *Transport) Wake() {
	t.woken.Store(true)
	t.waiter.wake()
}

// Close ends every connection with a goodbye, and stops listening.
func (t *Transport) Close() error {
	t.mu.Lock()
	if t.closed {
		t.mu.Unlock()
		return nil
	}
	t.closed = true
	l := t.listener
	t.mu.Unlock()
	if l != nil {
		l.Close()
	}
	t.Wake()
	t.waiter.close() // returns when no Wait sleeps on the descriptors
	t.mu.Lock()
	defer t.mu.Unlock()
	for len(t.conns) > 0 {
		t.conns[0].closeLocked()
	}
	return nil
}

// Kill ends all connections as the kernel does when a process dies: sockets close
// and nobody says goodbye. It is for tests of what the others then do; the owner
// must be in no call.
func (t *Transport) Kill() {
	t.mu.Lock()
	l := t.listener
	t.mu.Unlock()
	if l != nil {
		l.shutdown(func(a incomingConn) { a.Close() })
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.conns {
		unix.Close(c.fd)
		c.fd = -1
		c.err = t.OpError("use", c.peer.Rank, transport.ErrClosed)
	}
}

// addConn makes c part of the transport, or closes it with a closed one.
func (t *Transport) addConn(c *conn) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		c.closeLocked()
		return t.OpError("connect", c.peer.Rank, transport.ErrClosed)
	}
	t.conns = append(t.conns, c)
	// Room for every completion that can be outstanding: the hot path never grows it.
	t.done.Reserve(len(t.conns) * 2 * queueDepth)
	return nil
}

// setListener makes l the one listener of the transport, which Close closes too.
func (t *Transport) setListener(l *listener) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.closed:
		return transport.ErrClosed
	case t.listener != nil:
		return fmt.Errorf("%w: it listens already", transport.ErrInvalid)
	}
	t.listener = l
	return nil
}

func (t *Transport) clearListener(l *listener) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.listener == l {
		t.listener = nil
	}
}

// region is registered memory. A socket takes any host memory, so registration
// only counts requests.
type region struct {
	t      *Transport
	m      mem.Memory
	inUse  int
	closed bool
}

// Register makes host memory usable in requests.
func (t *Transport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	if !t.Caps().Supports(m.Kind()) {
		return nil, t.OpError("register", -1, fmt.Errorf("%w: %v memory; %s sends from host memory only", transport.ErrNotSupported, m.Kind(), t.cfg.Name))
	}
	return &region{t: t, m: m}, nil
}

func (r *region) Memory() mem.Memory { return r.m }

func (r *region) Close() error {
	r.t.mu.Lock()
	defer r.t.mu.Unlock()
	switch {
	case r.inUse > 0:
		return r.t.OpError("deregister", -1, fmt.Errorf("%w: %d of them", transport.ErrRegionInUse, r.inUse))
	case r.closed:
		return r.t.OpError("deregister", -1, transport.ErrClosed)
	}
	r.closed = true
	return nil
}

// OpError wraps err in the form of all the Transport's errors.
func (t *Transport) OpError(op string, peer int, err error) error {
	return &transport.OpError{Transport: t.cfg.Name, Op: op, Peer: peer, Err: err}
}

// Identity is the rank's, with the defaults filled in.
func (t *Transport) Identity() transport.Identity { return t.id }
