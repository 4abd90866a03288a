package shm

import (
	"errors"
	"fmt"
	"math/bits"
	"net"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// A rank that has one connection to every other rank divides ringBudget bytes among its outgoing rings. Each
// ring has at least minRing and at most maxRing bytes, so a very large group exceeds the budget. With up to 64
// ranks, these connections take at most 2 MiB per rank.
const (
	ringBudget = 1 << 20
	minRing    = 16 << 10
	maxRing    = 256 << 10
)

// ringSize returns the size in bytes of a ring, which is a power of two.
func ringSize(ranks int) int {
	peers := max(1, ranks-1)
	share := min(max(ringBudget/peers, minRing), maxRing)
	return 1 << (bits.Len(uint(share)) - 1) // round down
}

// The two sides of a connection. Each has its outgoing ring and its endpoint in the connection's file:
//
//	| acceptor's ring | dialer's ring | acceptor's endpoint | dialer's endpoint |
//	     ringSize         ringSize         endpointSize         endpointSize
const (
	acceptorSide = 0
	dialerSide   = 1
)

// pipeFileSize returns the size of a connection's file.
func pipeFileSize(ranks int) int { return roundToPages(2 * (ringSize(ranks) + endpointSize)) }

// sideOf returns the outgoing ring and the endpoint of one side, given the mapping of the file.
func sideOf(mapping []byte, ringBytes, side int) ([]byte, *endpoint) {
	ring := mapping[side*ringBytes:][:ringBytes:ringBytes]
	endpoints := mapping[2*ringBytes:]
	return ring, endpointOf(endpoints[side*endpointSize:])
}

// endpoint is the shared state of one end of a connection. Fields that change at different rates lie
// in different pairs of cache lines, which prevents false sharing:
//
//	offset  fields                              changes
//	0       wakeup, closed, noCMA, pid, pidNS   around a sleep, or once
//	128     consumed                            with every entry received
//	256     arenaEpoch                          when memory is freed or revoked
//	512     entries                             with every entry sent
type endpoint struct {
	wakeup     uint32 // wakeForSend and wakeForRecv bits; the waking peer clears them
	closed     uint32 // 0, closedGracefully or closedTruncated
	noCMA      uint32 // 1 if this end cannot read the peer's process
	_          uint32
	pid, pidNS uint64 // of this end's process; see visiblePID
	_          [12]uint64

	consumed uint64 // this end's counter on the peer's queue
	_        [15]uint64

	arenaEpoch uint64 // incremented when this end's process frees or revokes a segment
	_          [31]uint64

	entries [lane.Size]byte // of the outgoing queue
}

// Bits of endpoint.wakeup. They say what a sleeping end is waiting for.
const (
	wakeForSend = 1 << iota // room in its outgoing queue, or the answer to its offer
	wakeForRecv             // an entry in its incoming queue
)

// Values of endpoint.closed. It stays 0 after any other failure, which the peer sees as a crash.
const (
	closedGracefully = iota + 1
	closedTruncated  // a message was longer than its receive buffer
)

// pipe implements [stream.Pipe] with one queue per direction; see queue_linux.go. Package stream
// serializes the calls, so the only concurrent actor is the peer.
//
// The socket carries no messages. It passes descriptors, reports the peer's exit, and wakes an end
// that sleeps in poll(2):
//
//	                        RequestWakeup
//	awake         ------------------------------->  may be asleep
//	(wakeup = 0)  <-------------------------------  (wakeup != 0)
//	                the peer's wakePeer, or
//	                RequestWakeup(false, false)
//
// No wakeup is lost, because each end stores before it loads:
//
//	sleeper                        peer
//	1. store wakeup                1. publish or consume an entry
//	2. poll the queues again       2. load wakeup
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
	tx         sender
	rx         receiver

	arena      *arena // of this process; nil until it has been sent to the peer
	peerMemory viewCache
	input      socketInput
}

// openPipe sets up the queues of a new connection. The acceptor creates their file and does not
// wait for the dialer: a file of zeros is a pair of empty queues, so it can start sending at once.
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
	var outgoing []byte
	outgoing, p.self = sideOf(mapping, ringSize(ranks), side)
	p.rx.ring, p.peer = sideOf(mapping, ringSize(ranks), 1-side)
	p.rx.Reader = lane.NewReader(p.peer.entries[:], &p.self.consumed)
	p.tx.Writer = lane.NewWriter(p.self.entries[:], &p.peer.consumed)
	p.tx.ring = lane.NewRing(outgoing, []*lane.Writer{&p.tx.Writer})

	// Plain stores suffice: the peer reads these only after it has seen an offer from this end.
	p.self.pid = uint64(os.Getpid())
	p.self.pidNS = pidNamespace()
	return p, nil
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
		return nil, fmt.Errorf("%w: the peer cannot create message queues: %s", transport.ErrNotSupported, msg.text)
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
		return nil, fmt.Errorf("%w: queue file has %d bytes, want %d", transport.ErrProtocol, st.Size, size)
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
	lane.Fence() // before the caller polls the queues again
}

// WakeupRequested implements [stream.Pipe]. It is the sleeper's step 3.
func (p *pipe) WakeupRequested() bool { return atomic.LoadUint32(&p.self.wakeup) != 0 }

// wakeupByte is the content of every write to the socket.
var wakeupByte = []byte{0}

// wakePeer wakes the peer if it sleeps waiting for event. Call it after the store that makes the
// event visible.
func (p *pipe) wakePeer(event uint32) {
	lane.Fence()
	if atomic.LoadUint32(&p.peer.wakeup)&event == 0 {
		return // the usual case, which leaves the peer's cache line unmodified
	}

	// Clear the request, so that one sleep costs one system call however many entries follow. The
	// peer may have woken for another reason and canceled it since the load.
	requested := atomic.SwapUint32(&p.peer.wakeup, 0)
	if requested != 0 {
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
// next. The peer's mapping keeps the file alive, so it can still receive the published fragments.
func (p *pipe) Close(cause error) {
	p.CancelSend()
	switch {
	case errors.Is(cause, transport.ErrClosed):
		atomic.StoreUint32(&p.self.closed, closedGracefully)
	case errors.Is(cause, transport.ErrTruncated):
		atomic.StoreUint32(&p.self.closed, closedTruncated)
	}

	_ = p.peerMemory.close()

	// Until it is unsubscribed, any goroutine that frees memory writes to the mapping.
	if p.arena != nil {
		p.arena.unsubscribe(&p.self.arenaEpoch)
		p.arena.release()
	}
	_ = unix.Munmap(p.mapping)
}
