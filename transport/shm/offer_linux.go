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
// only once. A collective may let a peer write to its buffer, but an offer allows only reading. A receiver that
// is stopped, and resumes after the send has failed, therefore cannot corrupt a buffer that the application has
// reused.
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
	if n >= lane.MinCMA && p.lane.IsFar(n) {
		return true
	}

	// The two copies cannot overlap while this rank also receives a long message from the peer.
	return n >= lane.MinNearMessage && p.rx.posted >= lane.MinNearMessage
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

	// Any other buffer needs CMA.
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

// CancelSend implements [stream.Pipe]. If the swap fails, the receiver has already answered and no
// longer reads the buffer. Pieces need no canceling, because they are copies.
func (p *pipe) CancelSend() {
	if offer := p.tx.offer; offer != nil {
		atomic.CompareAndSwapUint32(&offer.State, offerOpen, offerWithdrawn)
	}
}

// takeOffer copies the next part of the message in offer to b, and answers the offer after the
// last part. If a copy fails, it declines the offer. The sender then starts over with pieces, and
// an invalid buffer faults again on the rank that owns it.
func (p *pipe) takeOffer(offer *lane.Loan, b []byte) stream.Progress {
	rx := &p.rx
	end := min(rx.copied+offerStep, len(b))
	part := b[rx.copied:end]
	o := lane.Loan{Address: offer.Address, Epoch: offer.Epoch}
	o.Address.Offset += uint64(rx.copied)

	var err error
	if o.Address.Segment != 0 {
		err = p.readArena(part, &o)
	} else {
		err = p.readProcess(part, uintptr(o.Address.Offset))
	}
	if err != nil {
		p.t.logTwoCopies(err)
		p.answerOffer(offer, offerDeclined)
		return stream.Advanced
	}

	rx.copied = end
	if rx.copied < len(b) {
		return stream.Advanced
	}
	if answered := p.answerOffer(offer, offerTaken); !answered {
		return stream.Advanced // the sender may have reused its buffer, so b is not delivered
	}
	return stream.Done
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
	pid := visiblePID(p.peer.pid, p.peer.pidNS, p.self.pidNS)
	if err := readCMA(dst, pid, from); err != nil {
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
