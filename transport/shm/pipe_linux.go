package shm

import (
	"errors"
	"fmt"
	"math/bits"
	"net"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// A rank that has one connection to every other rank divides blockBudget bytes among the blocks of those connections.
// Each has at least minBlocks and at most maxBlocks bytes, so a very large group exceeds the budget. With up to 64
// ranks, these connections take at most 2 MiB per rank.
const (
	blockBudget = 1 << 20
	minBlocks   = 16 << 10
	maxBlocks   = 256 << 10
	// minPipelined is the least number of bytes in blocks that keeps both ends busy.
	minPipelined = 4 * finePiece
)

// geometry returns the sizes of a connection's lane, and the most bytes of a long message that fit in its blocks.
func geometry(ranks int) (g lane.Geometry, capacity int) {
	share := min(max(blockBudget/max(1, ranks-1), minBlocks), maxBlocks)
	capacity = 1 << (bits.Len(uint(share)) - 1) // round down

	g.SlotSize = lane.SlotSizeFor(ranks)
	if capacity < minPipelined {
		g.SmallBlocks = capacity / (4 << 10)
		return g, capacity
	}
	g.SmallBlocks = min(capacity/(8<<10), 16)
	g.LargeBlock = min(capacity/4, 2*finePiece)
	g.LargeBlocks = capacity / g.LargeBlock
	return g, capacity
}

// The two sides of a connection. Each has its blocks, its end of the lane and its endpoint in the connection's file:
//
//	| acceptor's blocks | dialer's blocks | acceptor's end | dialer's end | acceptor's endpoint | dialer's endpoint |
const (
	acceptorSide = 0
	dialerSide   = 1
)

// pipeFileSize returns the size of a connection's file.
func pipeFileSize(ranks int) int {
	g, _ := geometry(ranks)
	return roundToPages(2 * (g.PoolSize() + g.EndSize() + endpointSize))
}

// sideOf returns the memory of one side, given the mapping of the file.
func sideOf(mapping []byte, g lane.Geometry, side int) (blocks, end []byte, e *endpoint) {
	ends := mapping[2*g.PoolSize():]
	endpoints := ends[2*g.EndSize():]
	return mapping[side*g.PoolSize():][:g.PoolSize()], ends[side*g.EndSize():], endpointOf(endpoints[side*endpointSize:])
}

// endpoint is the shared state of one end of a connection. Fields that change at different rates lie
// in different pairs of cache lines, which prevents false sharing:
//
//	offset  fields                              changes
//	0       wakeup, closed, noCMA, pid, pidNS   around a sleep, or once
//	128     epoch                               when memory is freed or revoked
type endpoint struct {
	wakeup     uint32 // wakeForSend and wakeForRecv bits; the waking peer clears them
	closed     uint32 // 0, closedGracefully or closedTruncated
	noCMA      uint32 // 1 if this end cannot read the peer's process
	_          uint32
	pid, pidNS uint64 // of this end's process; see visiblePID
	_          [12]uint64

	// epoch is that of this end's lane.Party. It is also incremented when the process frees or revokes a segment.
	epoch uint64
	_     [15]uint64
}

// Bits of endpoint.wakeup. They say what a sleeping end is waiting for.
const (
	wakeForSend = 1 << iota // room in its outgoing direction, or the answer to its loan
	wakeForRecv             // a slot in its incoming direction
)

// Values of endpoint.closed. It stays 0 after any other failure, which the peer sees as a crash.
const (
	closedGracefully = iota + 1
	closedTruncated  // a message was longer than its receive buffer
)

// pipe implements [stream.Pipe] with a lane; see lane_linux.go. Package stream
// serializes the calls, so the only concurrent actor is the peer.
//
// The socket carries no messages. It passes descriptors, reports the peer's exit, and wakes an end
// that sleeps in poll(2):
//
//	                        RequestWakeup
//	awake         ------------------------------->  may be asleep
//	(wakeup = 0)  <-------------------------------  (wakeup != 0)
//	                the peer's notify, or
//	                RequestWakeup(false, false)
//
// No wakeup is lost, because each end stores before it loads:
//
//	sleeper                        peer
//	1. store wakeup                1. publish or consume a slot
//	2. poll the lane again         2. load wakeup
//	3. if wakeup is still set,     3. if it is set, clear it and
//	   sleep on the socket            write to the socket
//
// Whichever side does step 1 last sees the other side's store in step 2. The sleeper's step 2 may also read the
// socket, and so discard the byte that was meant to wake it. The peer clears wakeup before it writes that byte,
// which is why the sleeper checks in step 3 that wakeup is still set.
type pipe struct {
	t          *shmTransport
	fd         int    // the socket, which package stream owns
	mapping    []byte // the connection's file
	self, peer *endpoint
	hungUp     bool // the peer's socket is closed
	lane       lane.Lane
	maxPiece   int // in bytes
	pool       *lane.Pool
	capacity   int          // see geometry
	users      atomic.Int32 // of mapping: the pipe until Close, and each caller of Lane until its Release
	party      lane.Party
	tx         sender
	rx         receiver

	wakeMu   sync.Mutex // guards isClosed, and is held while the socket is written
	isClosed bool

	arena      *arena // of this process; nil until it has been sent to the peer
	peerMemory viewCache
	input      socketInput
}

// openPipe sets up the lane of a new connection. The acceptor creates its file and does not
// wait for the dialer: a file of zeros is an empty lane, so it can start sending at once.
func (t *shmTransport) openPipe(nc net.Conn, fd int, dialer bool) (stream.Pipe, error) {
	ranks := t.Identity().WorldSize
	side := acceptorSide
	mapFile := t.sendPipeFile
	if dialer {
		side = dialerSide
		mapFile = t.receivePipeFile
	}
	mapping, err := mapFile(nc.(*net.UnixConn), pipeFileSize(ranks))
	if err != nil {
		return nil, err
	}
	_ = populate(mapping) // avoids page faults during transfers

	p := &pipe{
		t:       t,
		fd:      fd,
		mapping: mapping,
	}
	p.users.Store(1)
	p.connectLane(ranks, side)
	p.party = lane.NewParty(&p.self.epoch, t.Identity().Logger, t.Identity().PeerTimeout)

	// The namespace goes first, because a PID of 0 means that neither is known.
	atomic.StoreUint64(&p.self.pidNS, pidNamespace())
	atomic.StoreUint64(&p.self.pid, uint64(os.Getpid()))
	return p, nil
}

// connectLane sets up the given side of the lane in p.mapping.
func (p *pipe) connectLane(ranks, side int) {
	var g lane.Geometry
	g, p.capacity = geometry(ranks)

	var blocks, ends [2][]byte
	blocks[side], ends[side], p.self = sideOf(p.mapping, g, side)
	blocks[1-side], ends[1-side], p.peer = sideOf(p.mapping, g, 1-side)

	p.maxPiece = max(g.LargeBlock, lane.SmallBlock)
	p.pool = lane.NewPool(g, blocks[:], side)
	p.pool.Connect(&p.lane, ends[side], ends[1-side])
}

// sendPipeFile creates and maps a connection's file, and sends it or the error to the dialer.
func (t *shmTransport) sendPipeFile(nc *net.UnixConn, size int) ([]byte, error) {
	refuse := func(err error) ([]byte, error) {
		msg := setupMsg{kind: msgUnsupported, text: err.Error()}
		_ = msg.send(nc)
		return nil, err
	}

	f, err := createFile(t.cfg, int64(size))
	if err != nil {
		return refuse(err)
	}
	defer closeFD(f.fd) // the mapping keeps the file alive
	if err := f.reserve(0, size); err != nil {
		return refuse(err)
	}
	mapping, err := f.mmap(0, size)
	if err != nil {
		return refuse(err)
	}

	msg := setupMsg{kind: msgFile}
	if err := msg.send(nc, f.fd); err != nil {
		unmapErr := unix.Munmap(mapping)
		return nil, errors.Join(err, unmapErr)
	}
	return mapping, nil
}

// receivePipeFile maps the file that sendPipeFile sent.
func (t *shmTransport) receivePipeFile(nc *net.UnixConn, size int) ([]byte, error) {
	msg, fds, err := receive(nc)
	defer closeFD(fds...)
	switch {
	case err != nil:
		return nil, err
	case msg.kind == msgUnsupported:
		return nil, fmt.Errorf("%w: the peer cannot create shared memory for messages: %s", transport.ErrNotSupported, msg.text)
	case msg.kind != msgFile || len(fds) != 1:
		return nil, fmt.Errorf("%w: setup message has kind %d and %d descriptors, want kind %d and 1",
			transport.ErrProtocol, msg.kind, len(fds), msgFile)
	}

	// A mapping that extends beyond the file would cause SIGBUS.
	f := file{cfg: t.cfg, fd: fds[0]}
	st, err := f.stat()
	if err != nil {
		return nil, err
	}
	if st.Size != int64(size) {
		return nil, fmt.Errorf("%w: shared-memory file has %d bytes, want %d", transport.ErrProtocol, st.Size, size)
	}
	return f.mmap(0, size)
}

// RequestWakeup implements [stream.Pipe]. It is the sleeper's step 1 in the protocol at [pipe].
func (p *pipe) RequestWakeup(send, recv bool) {
	var events uint32
	if send {
		events |= wakeForSend
	}
	if recv {
		events |= wakeForRecv
	}

	atomic.StoreUint32(&p.self.wakeup, events)
	lane.Fence() // before the caller polls the lane again
}

// WakeupRequested implements [stream.Pipe]. It is the sleeper's step 3.
func (p *pipe) WakeupRequested() bool { return atomic.LoadUint32(&p.self.wakeup) != 0 }

// wakeupByte is the content of every write to the socket.
var wakeupByte = []byte{0}

// wakePeer wakes the peer, which has asked for that.
func (p *pipe) wakePeer() {
	p.wakeMu.Lock()
	defer p.wakeMu.Unlock()

	// Clear the request, so that one sleep costs one system call however many slots follow. The
	// peer may have woken for another reason and canceled it meanwhile.
	requested := atomic.SwapUint32(&p.peer.wakeup, 0)
	if requested != 0 && !p.isClosed {
		_ = unix.Send(p.fd, wakeupByte, unix.MSG_NOSIGNAL) // a full socket is already readable
	}
}

// ReadSocket implements [stream.Pipe]. It discards wakeups, imports the peer's arena and notes the
// end of the stream.
func (p *pipe) ReadSocket() {
	for !p.hungUp {
		n, fds, errno := p.input.read(p.fd)
		if len(fds) == 1 && p.peerMemory.arena == nil {
			p.peerMemory.arena, _ = importArena(file{cfg: p.t.cfg, fd: fds[0]}) // view reports a missing arena
		} else {
			closeFD(fds...)
		}

		if errno == unix.EAGAIN { // drained
			return
		}
		if n <= 0 && errno != unix.EINTR { // end of file, or an error
			p.hungUp = true
		}
	}
}

var errHungUp = fmt.Errorf("%w: connection closed unexpectedly", transport.ErrPeerLost)

// peerErr returns the reason why the peer no longer uses the connection, or nil. A peer stores its
// reason before it closes the socket, so a hangup without a reason is a failure.
func (p *pipe) peerErr() error {
	switch atomic.LoadUint32(&p.peer.closed) {
	case closedGracefully:
		return transport.ErrPeerClosed
	case closedTruncated:
		return transport.ErrTruncated
	}
	if p.hungUp {
		return errHungUp
	}
	return nil
}

// Close implements [stream.Pipe]. It need not wake the peer, because package stream closes the socket
// next. The peer's mapping keeps the file alive, so it can still receive the published pieces.
func (p *pipe) Close(cause error) {
	p.Cancel()
	switch {
	case errors.Is(cause, transport.ErrClosed):
		atomic.StoreUint32(&p.self.closed, closedGracefully)
	case errors.Is(cause, transport.ErrTruncated):
		atomic.StoreUint32(&p.self.closed, closedTruncated)
	}

	_ = p.peerMemory.close()

	// Until it is unsubscribed, any goroutine that frees memory writes to the mapping.
	if p.arena != nil {
		p.arena.unsubscribe(&p.self.epoch)
		p.arena.release()
	}

	// A caller of Lane may be about to wake the peer, and package stream is about to close the socket.
	p.wakeMu.Lock()
	p.isClosed = true
	p.wakeMu.Unlock()
	p.Release()
}
