package shm

import (
	"errors"
	"fmt"
	"math/bits"
	"net"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// A rank's outgoing rings take ringBudget bytes per lane if it is connected to every other rank,
// subject to the limits on the size of one ring.
const (
	ringBudget       = 1 << 20
	minRing, maxRing = 16 << 10, 256 << 10
)

// ringSize returns the size in bytes of a ring, which is a power of two.
func ringSize(ranks int) int {
	share := min(max(ringBudget/max(1, ranks-1), minRing), maxRing)
	return 1 << (bits.Len(uint(share)) - 1)
}

// linkFileSize returns the size of a connection's file: two rings followed by two endpoints.
func linkFileSize(ranks int) int { return roundToPages(2 * (ringSize(ranks) + endpointSize)) }

// endpoint is the shared state of one end of a connection. The padding prevents false sharing.
type endpoint struct {
	wakeup     uint32 // wakeForSend and wakeForRecv bits; the waking peer clears them
	closed     uint32 // 0, closedGracefully or closedTruncated
	noCMA      uint32 // 1 if this end cannot read the peer's process
	_          uint32
	pid, pidNS uint64
	_          [12]uint64

	consumed uint64 // this end's position in the peer's queue; see position.pack
	_        [15]uint64

	arenaEpoch uint64 // incremented when this end's process frees or revokes a segment
	_          [31]uint64

	slots [slotCount]slot // outgoing
}

const (
	wakeForSend = 1 << iota
	wakeForRecv
)

const (
	closedGracefully = iota + 1
	closedTruncated
)

// link implements [stream.Link] with one single-producer, single-consumer queue per direction.
type link struct {
	t          *Transport
	fd         int // the socket, which package stream owns
	mapping    []byte
	self, peer *endpoint
	useCMA     bool // see prefersCMA
	hungUp     bool // the peer's socket is closed
	tx         sender
	rx         cursor

	arena     *arena              // of this process; nil until it has been sent to the peer
	peerArena *arena              // nil until the peer has sent it
	views     map[uint64]*segment // of peerArena, by offset
	viewEpoch uint64              // peer.arenaEpoch when views was last validated
	input     socketInput
}

// openLink sets up the queues of a new connection. The acceptor creates their file and does not
// wait for the dialer.
func (t *Transport) openLink(nc net.Conn, fd int, dialer bool) (stream.Link, error) {
	ranks := t.Identity().WorldSize
	open, side := t.sendLinkFile, 0
	if dialer {
		open, side = t.receiveLinkFile, 1
	}
	b, err := open(nc.(*net.UnixConn), linkFileSize(ranks))
	if err != nil {
		return nil, err
	}
	_ = unix.Madvise(b, unix.MADV_POPULATE_WRITE) // avoids page faults during transfers
	ring := ringSize(ranks)
	l := &link{t: t, fd: fd, mapping: b, useCMA: prefersCMA(ranks), views: map[uint64]*segment{}}
	l.tx.ring, l.self = b[side*ring:][:ring:ring], endpointOf(b[2*ring+side*endpointSize:])
	l.rx.ring, l.peer = b[(1-side)*ring:][:ring:ring], endpointOf(b[2*ring+(1-side)*endpointSize:])
	l.self.pid, l.self.pidNS = uint64(os.Getpid()), pidNamespace()
	return l, nil
}

// sendLinkFile creates and maps a connection's file, and sends it or the error to the dialer.
func (t *Transport) sendLinkFile(nc *net.UnixConn, size int) (b []byte, err error) {
	f, err := createFile(t.cfg, int64(size))
	if err == nil {
		defer closeFD(f.fd)
		err = f.reserve(0, size)
	}
	if err == nil {
		b, err = f.mmap(0, size)
	}
	if err != nil {
		_ = setupMsg{kind: msgUnsupported, text: err.Error()}.send(nc)
		return nil, err
	}
	if err := (setupMsg{kind: msgOffer}).send(nc, f.fd); err != nil {
		return nil, errors.Join(err, unix.Munmap(b))
	}
	return b, nil
}

// receiveLinkFile maps the file that sendLinkFile sent.
func (t *Transport) receiveLinkFile(nc *net.UnixConn, size int) ([]byte, error) {
	msg, fds, err := receive(nc)
	defer closeFD(fds...)
	switch {
	case err != nil:
		return nil, err
	case msg.kind == msgUnsupported:
		return nil, fmt.Errorf("%w: the peer cannot create message queues: %s", transport.ErrNotSupported, msg.text)
	case msg.kind != msgOffer || len(fds) != 1:
		return nil, fmt.Errorf("%w: setup message has kind %d and %d descriptors, want kind %d and 1",
			transport.ErrProtocol, msg.kind, len(fds), msgOffer)
	}
	f := file{t.cfg, fds[0]}
	st, err := f.stat()
	if err != nil {
		return nil, err
	}
	if st.Size != int64(size) {
		return nil, fmt.Errorf("%w: queue file has %d bytes, want %d", transport.ErrProtocol, st.Size, size)
	}
	return f.mmap(0, size)
}

func (l *link) RequestWakeup(send, recv bool) {
	var events uint32
	if send {
		events |= wakeForSend
	}
	if recv {
		events |= wakeForRecv
	}
	atomic.StoreUint32(&l.self.wakeup, events)
	fence()
}

// wakeupByte is the content of every write to the socket.
var wakeupByte = []byte{0}

// wakePeer wakes the peer if it sleeps waiting for event.
func (l *link) wakePeer(event uint32) {
	fence()
	if atomic.LoadUint32(&l.peer.wakeup)&event != 0 && atomic.SwapUint32(&l.peer.wakeup, 0) != 0 {
		_ = unix.Send(l.fd, wakeupByte, unix.MSG_NOSIGNAL) // a full socket is already readable
	}
}

// ReadSocket discards wakeups, imports the peer's arena and notes the end of the stream.
func (l *link) ReadSocket() {
	for !l.hungUp {
		n, fds, errno := l.input.read(l.fd)
		if len(fds) == 1 && l.peerArena == nil {
			l.peerArena, _ = importArena(file{l.t.cfg, fds[0]}) // view reports a missing arena
		} else {
			closeFD(fds...)
		}
		if errno == unix.EAGAIN {
			return
		}
		l.hungUp = n <= 0 && errno != unix.EINTR
	}
}

var errHungUp = fmt.Errorf("%w: connection closed unexpectedly", transport.ErrPeerLost)

// peerErr returns the reason why the peer no longer uses the connection, or nil.
func (l *link) peerErr() error {
	switch closed := atomic.LoadUint32(&l.peer.closed); {
	case closed == closedGracefully:
		return transport.ErrPeerClosed
	case closed == closedTruncated:
		return transport.ErrTruncated
	case l.hungUp:
		return errHungUp
	}
	return nil
}

// Close need not wake the peer, because closing the socket does.
func (l *link) Close(cause error) {
	l.CancelSend()
	switch {
	case errors.Is(cause, transport.ErrClosed):
		atomic.StoreUint32(&l.self.closed, closedGracefully)
	case errors.Is(cause, transport.ErrTruncated):
		atomic.StoreUint32(&l.self.closed, closedTruncated)
	}
	for _, v := range l.views {
		_ = v.unmap()
	}
	l.peerArena.release()
	if l.arena != nil {
		l.arena.unsubscribe(&l.self.arenaEpoch)
		l.arena.release()
	}
	_ = unix.Munmap(l.mapping)
}
