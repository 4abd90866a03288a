package shm

import (
	"errors"
	"fmt"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// offerStep is the number of bytes of an offer that one poll copies.
const offerStep = 1 << 20

// An offer tells the receiver where to read a message in the sender's memory, so that the message is copied
// only once. The receiver only reads the send buffer. If it is stopped, and resumes after the send has failed, it
// therefore cannot corrupt a buffer that the application has reused. An idle sender may copy a part of the message
// itself, with a permission that the receiver can revoke; see lane.Share.
//
// The state of an offer is in its slot:
//
//	             the receiver has copied the whole message
//	           +------------------------------------------->  offerTaken
//	           | the receiver cannot read the buffer
//	offerOpen -+------------------------------------------->  offerDeclined
//	           | the send fails, or the sender closes
//	           +------------------------------------------->  offerWithdrawn
//
// Each transition is a compare-and-swap, so exactly one end decides. The receiver sets offerTaken only after it
// has copied the message. The sender sets offerWithdrawn before it returns the buffer to the application. If
// the receiver's swap succeeds, the application therefore cannot have changed the buffer during the copy.
//
// An offer is a lane.Loan. Its Epoch is the sender's arenaEpoch, from before it checked that the segment is shared.

// The states of an offer.
const (
	offerOpen      = iota // the receiver may read the send buffer
	offerTaken            // the receiver has copied the message
	offerDeclined         // the sender must send the message in pieces
	offerWithdrawn        // the send has failed, and anything read from its buffer is invalid
)

func isOpen(offer *lane.Loan) bool { return atomic.LoadUint32(&offer.State) == offerOpen }

// prefersCMA reports whether the peer should read n bytes of non-shared memory with cross-memory attach (CMA).
// The system call and pinning the pages make that single copy slower than two that overlap in a shared cache.
func (p *pipe) prefersCMA(n int) bool {
	// The two copies overlap only if each rank has a CPU and there are enough blocks. Otherwise copying through
	// the lane pays only if the whole message fits, so that the sender need not wait for the receiver.
	if p.t.Host().Oversubscribed() || p.capacity < minPipelined {
		return n > p.capacity
	}
	if p.mayShare(n) || (n >= lane.MinCMA && p.lane.IsFar(n)) {
		return true
	}

	// The two copies cannot overlap while this rank also receives a long message from the peer.
	return n >= lane.MinNearMessage && p.rx.posted >= lane.MinNearMessage
}

// mayShare reports whether this end should offer to copy a part of a message of n bytes. It must have a CPU of its own, and no
// long message to receive.
func (p *pipe) mayShare(n int) bool {
	isIdle := !p.t.Host().Oversubscribed() && p.rx.posted < lane.MinShared
	return isIdle && n >= lane.MinShared && n <= lane.MaxShared && p.peerPID() != 0 && atomic.LoadUint32(&p.peer.noCMA) == 0
}

// peerPID returns the peer's process, or 0 if it is not visible from this one or has not opened its end.
func (p *pipe) peerPID() int {
	return visiblePID(atomic.LoadUint64(&p.peer.pid), atomic.LoadUint64(&p.peer.pidNS), p.self.pidNS)
}

// help copies a part of b, whose offer is open, and reports whether there was one to copy.
func (p *pipe) help(b []byte) bool {
	if !p.tx.offer.Share.Help(b, nil, p.peerPID()) {
		return false
	}
	p.notify(wakeForRecv)
	return true
}

// makeOffer returns an offer for b, or false if b should be sent in pieces.
func (p *pipe) makeOffer(b []byte) (lane.Loan, bool) {
	o := lane.Loan{Length: uint32(len(b)), State: offerOpen}
	m := mem.Bytes(b)

	// The receiver can map a buffer that lies in the arena.
	if a, off := findAllocation(p.t.cfg, m); a != nil {
		p.sendArenaOnce(a.arena)
		if p.arena != nil {
			// Another goroutine may be in Revoke, which sets revoked and then increments the epoch. Load the two in the
			// opposite order. Then either this code sees revoked, or the offer carries the old epoch, and the receiver's
			// check in readArena fails.
			o.Epoch = atomic.LoadUint64(&p.self.arenaEpoch)
			if !a.revoked.Load() {
				o.Address = extension.Address{Segment: uint64(a.segment.off), Offset: uint64(off)}
				return o, true
			}
		}
	}

	// Any other buffer needs CMA. Only then does this end offer to copy a part, because its system call takes longer than
	// the receiver needs to copy the same part from a mapping.
	o.Share.Offered = p.mayShare(len(b))
	o.Address = extension.Address{Offset: uint64(m.Address())}
	return o, atomic.LoadUint32(&p.peer.noCMA) == 0 && p.prefersCMA(len(b))
}

// sendArenaOnce passes a, the arena of this process, to the peer and sets p.arena. If that fails,
// p.arena stays nil and the next call tries again.
func (p *pipe) sendArenaOnce(a *arena) {
	if p.arena != nil {
		return
	}
	if err := unix.Sendmsg(p.fd, wakeupByte, unix.UnixRights(a.fd), nil, unix.MSG_NOSIGNAL); err != nil {
		return
	}
	p.arena = a.retain()
	a.subscribe(&p.self.arenaEpoch)
}

// Cancel implements [stream.Pipe]. If the swap fails, the receiver has already answered and no
// longer reads the buffer. Pieces need no canceling, because they are copies.
func (p *pipe) Cancel() {
	if offer := p.tx.offer; offer != nil {
		atomic.CompareAndSwapUint32(&offer.State, offerOpen, offerWithdrawn)
	}
	p.revokeShare()
}

// revokeShare ends the sender's access to the buffer of the current receive.
func (p *pipe) revokeShare() {
	if !p.rx.shared.Revoke(p.t.Identity().PeerTimeout) {
		p.t.Identity().Logger.Warn("a peer has not finished writing to a receive buffer; do not use or free it until its process exits",
			"peer_pid", p.peerPID())
	}
}

// takeOffer copies the next part of the message in offer to b, and answers the offer after the
// last part. If a copy fails, it declines the offer. The sender then starts over with pieces, and
// an invalid buffer faults again on the rank that owns it.
func (p *pipe) takeOffer(offer *lane.Loan, b []byte) stream.Progress {
	rx := &p.rx
	if rx.copied == 0 && !rx.shared.IsOpen() && offer.Share.Offered && len(b) <= lane.MaxShared && p.peerPID() != 0 {
		rx.shared.Open(&offer.Share, b, p.peerPID())
		p.notify(wakeForSend)
	}

	start, end, hasPart := rx.copied, min(rx.copied+offerStep, len(b)), true
	if rx.shared.IsOpen() {
		start, end, hasPart = rx.shared.Claim()
	}
	if hasPart {
		if err := p.readOffer(b[start:end], offer, start); err != nil {
			p.t.logTwoCopies(err)
			p.revokeShare()
			p.answerOffer(offer, offerDeclined)
			return stream.Advanced
		}
		rx.copied = end
	}

	isDone := rx.copied == len(b)
	if rx.shared.IsOpen() {
		isDone = rx.shared.Done()
	}
	switch {
	case !isDone && hasPart:
		return stream.Advanced
	case !isDone: // the sender is writing its last part
		return stream.Blocked
	}

	if answered := p.answerOffer(offer, offerTaken); !answered {
		return stream.Advanced // the sender may have reused its buffer, so b is not delivered
	}
	return stream.Done
}

// readOffer fills dst from byte off of the message in offer.
func (p *pipe) readOffer(dst []byte, offer *lane.Loan, off int) error {
	o := lane.Loan{Address: offer.Address, Epoch: offer.Epoch} // a faulty peer can change the slot at any time
	o.Address.Offset += uint64(off)
	if o.Address.Segment != 0 {
		return p.readArena(dst, &o)
	}
	return p.readProcess(dst, uintptr(o.Address.Offset))
}

// answerOffer ends offer with offerTaken or offerDeclined. It returns false, and leaves the
// slot in the lane, if the sender has withdrawn the offer.
func (p *pipe) answerOffer(offer *lane.Loan, answer uint32) bool {
	p.rx.copied = 0
	answered := atomic.CompareAndSwapUint32(&offer.State, offerOpen, answer)
	if answered {
		p.Take() // wakes the sender, so it must follow the store of the answer
	}
	return answered
}

// readProcess fills dst from the peer's virtual address from.
func (p *pipe) readProcess(dst []byte, from uintptr) error {
	if err := readCMA(dst, p.peerPID(), from); err != nil {
		atomic.StoreUint32(&p.self.noCMA, 1) // the peer makes no more such offers
		return err
	}

	// If the peer has exited, its PID may belong to another process. A socket that is still open
	// after the copy shows that the data came from the peer.
	p.ReadSocket()
	return p.peerErr()
}

var errArenaChanged = errors.New("the segment may have been revoked")

// readArena fills dst from the peer's arena.
func (p *pipe) readArena(dst []byte, o *lane.Loan) error {
	src, err := p.view(o, len(dst))
	if err != nil {
		return fmt.Errorf("%w: %w", transport.ErrNotSupported, err)
	}
	if err := safecopy.Do(func() { lane.Copy(dst, src) }); err != nil {
		return err
	}

	// The sender's process may have revoked the segment meanwhile, after which the mapping reads zeros.
	if !lane.StillLent(&p.peer.arenaEpoch, o.Epoch) {
		return errArenaChanged
	}
	return nil
}

// view returns the first n bytes of o.
func (p *pipe) view(o *lane.Loan, n int) ([]byte, error) {
	if p.peerMemory.arena == nil {
		p.ReadSocket() // the peer sent its arena before it published the offer
		if p.peerMemory.arena == nil {
			return nil, errors.New("cannot receive the peer's shared-memory file descriptor; raise ulimit -n")
		}
	}
	return p.peerMemory.view(o.Address, n, o.Epoch)
}
