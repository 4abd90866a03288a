package shm

import (
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

const (
	// minOffer is the size in bytes from which saving a copy is worth waiting for the receiver.
	minOffer = 16 << 10
	// minCMA is the size from which any group reads non-shared memory with CMA. Two copies of such a
	// message take over twice as long when the CPUs share no cache.
	minCMA = 1 << 20
	// offerStep is the number of bytes of an offer that one poll copies.
	offerStep = 1 << 20
)

// An offer tells the receiver where to read a message, so that it is copied only once. No rank ever
// writes to another's buffer, so a stopped peer cannot corrupt one that is reused after an error.
type offer struct {
	transport.Address        // in the sender's arena; if Segment is 0, Offset is a virtual address
	arenaEpoch        uint64 // the sender's, from before it checked that the segment is shared
}

// prefersCMA reports whether a group reads medium non-shared messages with CMA. Pinning pages makes
// that single copy slower than two that overlap, but they overlap only if each rank has a CPU and the
// ring holds enough fragments.
func prefersCMA(ranks int) bool {
	return ranks > runtime.NumCPU() || ringSize(ranks) < fragmentsPerMessage*minFragment
}

// makeOffer returns an offer for b, or false if b should be sent in fragments.
func (l *link) makeOffer(b []byte) (o offer, ok bool) {
	m := mem.Bytes(b)
	if a, off := findAllocation(l.t.cfg, m); a != nil && l.sendArena(a.arena) {
		o = offer{transport.Address{Segment: uint64(a.segment.off), Offset: uint64(off)}, atomic.LoadUint64(&l.self.arenaEpoch)}
		if !a.revoked.Load() {
			return o, true
		}
	}
	o.Address = transport.Address{Offset: uint64(m.Address())}
	return o, (l.useCMA || len(b) >= minCMA) && len(b) > len(l.tx.ring) && atomic.LoadUint32(&l.peer.noCMA) == 0
}

// sendArena passes a, the arena of this process, to the peer once and reports whether it has.
func (l *link) sendArena(a *arena) bool {
	if l.arena == nil && unix.Sendmsg(l.fd, wakeupByte, unix.UnixRights(a.fd), nil, unix.MSG_NOSIGNAL) == nil {
		l.arena = a.retain()
		a.subscribe(&l.self.arenaEpoch)
	}
	return l.arena != nil
}

func (l *link) CancelSend() {
	if s := l.tx.offer; s != nil {
		atomic.CompareAndSwapUint32(&s.state, offerOpen, offerWithdrawn)
	}
}

// takeOffer copies the next part of the message offered in s to b. If that fails, it declines the
// offer. The sender then uses fragments, and an invalid buffer faults again on the rank that owns it.
func (l *link) takeOffer(s *slot, b []byte) stream.Progress {
	rx, o := &l.rx, *offerOf(s)
	part := b[rx.copied:min(rx.copied+offerStep, len(b))]
	o.Offset += uint64(rx.copied)
	var err error
	if o.Segment != 0 {
		err = l.readArena(part, o)
	} else {
		err = l.readProcess(part, uintptr(o.Offset))
	}
	answer, progress := uint32(offerTaken), stream.Done
	if err != nil {
		answer, progress = offerDeclined, stream.Advanced
		if errors.Is(err, transport.ErrNotSupported) && !l.t.loggedTwoCopies {
			l.t.loggedTwoCopies = true
			l.t.Identity().Logger.Info("shm: cannot read a peer's send buffer, falling back to two copies", "cause", err)
		}
	} else if rx.copied += len(part); rx.copied < len(b) {
		return stream.Advanced
	}
	rx.copied = 0
	if !atomic.CompareAndSwapUint32(&s.state, offerOpen, answer) {
		return stream.Advanced
	}
	l.consume(0)
	return progress
}

// readProcess fills dst from the peer's virtual address from.
func (l *link) readProcess(dst []byte, from uintptr) error {
	pid := 0
	if l.peer.pidNS == l.self.pidNS && l.peer.pidNS != 0 {
		pid = int(l.peer.pid)
	}
	if err := readCMA(dst, pid, from); err != nil {
		atomic.StoreUint32(&l.self.noCMA, 1)
		return err
	}
	l.ReadSocket() // if the peer has exited, its PID may belong to another process
	return l.peerErr()
}

var errArenaChanged = errors.New("the segment may have been revoked")

// readArena fills dst from the peer's arena.
func (l *link) readArena(dst []byte, o offer) error {
	s, err := l.view(o)
	if err != nil {
		return fmt.Errorf("%w: %w", transport.ErrNotSupported, err)
	}
	if o.Offset > uint64(len(s.bytes)) || len(dst) > len(s.bytes)-int(o.Offset) {
		return transport.ErrProtocol
	}
	if err := safecopy.Copy(dst, s.bytes[o.Offset:]); err != nil {
		return err
	}
	if atomic.AddUint64(&l.peer.arenaEpoch, 0) != o.arenaEpoch { // a load could overtake the copy
		return errArenaChanged
	}
	return nil
}

// view returns a cached mapping of the offered segment, and unmaps those that the peer has freed.
func (l *link) view(o offer) (*segment, error) {
	if l.peerArena == nil {
		l.ReadSocket()
		if l.peerArena == nil {
			return nil, errors.New("cannot receive the peer's shared-memory file descriptor; raise ulimit -n")
		}
	}
	if l.viewEpoch != o.arenaEpoch {
		l.viewEpoch = o.arenaEpoch
		for off, s := range l.views {
			if l.peerArena.segmentLen(s.off) == 0 {
				delete(l.views, off)
				_ = s.unmap()
			}
		}
	}
	if s := l.views[o.Segment]; s != nil {
		return s, nil
	}
	s, err := l.peerArena.view(int64(o.Segment))
	if err == nil {
		l.views[o.Segment] = s
	}
	return s, err
}
