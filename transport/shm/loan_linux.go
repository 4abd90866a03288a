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

// This file lends long messages, so that they are copied only once. [lane.Loan] has the rules. The receiver answers a loan in
// its slot. It may decline any loan, and the sender then sends the message in pieces.

// loanStep is the number of bytes of a loan that one poll copies.
const loanStep = 1 << 20

// The values of lane.Loan.Answer.
const (
	loanUnanswered = iota
	loanTaken      // the receiver has copied the message
	loanDeclined   // the receiver cannot read the buffer, or the loan is no longer valid
)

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

// help copies a part of b, which is lent, and reports whether there was one to copy.
func (p *pipe) help(b []byte) bool {
	if !p.lane.Help(&p.tx.loan.Share, b, nil, p.peerPID()) {
		return false
	}
	p.notify(wakeForRecv)
	return true
}

// mayLend reports whether makeLoan might return a loan of b. It has no effect on the connection.
func (p *pipe) mayLend(b []byte) bool {
	if len(b) < lane.MinMappedMessage {
		return false
	}
	a, _ := findAllocation(p.t.cfg, mem.Bytes(b))
	return a != nil || p.prefersCMA(len(b))
}

// makeLoan returns a loan of b, or false if b should be sent in pieces.
func (p *pipe) makeLoan(b []byte) (lane.Loan, bool) {
	loan := lane.Loan{Length: uint32(len(b))}
	m := mem.Bytes(b)

	// The receiver can map a buffer that lies in the arena.
	if a, off := findAllocation(p.t.cfg, m); a != nil {
		p.sendArenaOnce(a.arena)

		// Another goroutine may be in allocation.revoke, which sets revoked and then increments the epoch. Load the two in the
		// opposite order. Then either this code sees revoked, or the loan carries the old epoch, and the receiver declines it.
		loan.Epoch = p.party.Epoch()
		if p.arena != nil && !a.revoked.Load() {
			loan.Address = extension.Address{Segment: uint64(a.segment.off), Offset: uint64(off)}
			return loan, true
		}
	}

	// Any other buffer needs CMA. Only then does this end offer to copy a part, because its system call takes longer than
	// the receiver needs to copy the same part from a mapping.
	loan.Epoch = p.party.Epoch()
	loan.Share.Offered = p.mayShare(len(b))
	loan.Address = extension.Address{Offset: uint64(m.Address())}
	return loan, atomic.LoadUint32(&p.peer.noCMA) == 0 && p.prefersCMA(len(b)) && p.canExpose(b)
}

// canExpose reports whether the peer may access b with CMA.
func (p *pipe) canExpose(b []byte) bool {
	a, _ := findAllocation(p.t.cfg, mem.Bytes(b))
	return a != nil || lane.CanExpose(b)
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
	a.subscribe(&p.self.epoch)
}

// Cancel implements [stream.Pipe]. Pieces need no canceling, because they are copies.
func (p *pipe) Cancel() { p.party.Revoke() }

// takeLoan copies the next part of the lent message to b, and answers the loan after the last part. If a copy fails, it
// declines the loan. The sender then starts over with pieces, and an invalid buffer faults again on the rank that owns it.
func (p *pipe) takeLoan(slot *lane.Loan, b []byte) stream.Progress {
	loan := lane.Loan{Address: slot.Address, Epoch: slot.Epoch} // a faulty peer can change the slot at any time
	if !lane.StillLent(&p.peer.epoch, loan.Epoch) {
		return p.decline(slot)
	}

	rx, party := &p.rx, &p.party
	isFirstPart := rx.copied == 0 && !party.IsOpen()
	if isFirstPart && slot.Share.Offered && len(b) <= lane.MaxShared && p.peerPID() != 0 && p.canExpose(b) {
		party.Open(&p.lane, &slot.Share, b, p.peerPID())
		p.notify(wakeForSend)
	}

	start, end, hasPart := rx.copied, min(rx.copied+loanStep, len(b)), true
	if party.IsOpen() {
		start, end, hasPart = party.Claim()
	}
	if hasPart {
		if err := p.readLoan(b[start:end], &loan, start); err != nil {
			p.t.logTwoCopies(err)
			return p.decline(slot)
		}
		rx.copied = end
	}

	isDone := rx.copied == len(b)
	if party.IsOpen() {
		isDone = party.Done()
	}
	switch {
	case !isDone && hasPart:
		return stream.Advanced
	case !isDone: // the sender is writing its last part
		return stream.Blocked
	}

	p.answer(slot, loanTaken)
	return stream.Done
}

var errNoLongerLent = errors.New("the loan is no longer valid")

// readLoan fills dst from byte off of the lent message.
func (p *pipe) readLoan(dst []byte, loan *lane.Loan, off int) (err error) {
	from := loan.Address
	from.Offset += uint64(off)
	if from.Segment != 0 {
		err = p.readArena(dst, from, loan.Epoch)
	} else {
		err = p.readProcess(dst, uintptr(from.Offset))
	}

	// Meanwhile, the send may have failed, so that the sender has reused its buffer. Or the sender's process may have
	// revoked the segment, after which the mapping reads zeros.
	if err == nil && !lane.StillLent(&p.peer.epoch, loan.Epoch) {
		return errNoLongerLent
	}
	return err
}

// decline discards what has been copied of the loan in slot, and asks for pieces. If the send has failed, none arrive, and
// the receive ends with the connection.
func (p *pipe) decline(slot *lane.Loan) stream.Progress {
	p.party.Close()
	p.answer(slot, loanDeclined)
	return stream.Advanced
}

// answer returns the loan in slot with loanTaken or loanDeclined.
func (p *pipe) answer(slot *lane.Loan, answer uint32) {
	p.rx.copied = 0
	atomic.StoreUint32(&slot.Answer, answer)
	p.Take() // wakes the sender, so it must follow the store of the answer
}

// readProcess fills dst from the peer's virtual address from.
func (p *pipe) readProcess(dst []byte, from uintptr) error {
	if err := readCMA(dst, p.peerPID(), from); err != nil {
		atomic.StoreUint32(&p.self.noCMA, 1) // the peer makes no more such loans
		return err
	}

	// If the peer has exited, its PID may belong to another process. A socket that is still open
	// after the copy shows that the data came from the peer.
	p.ReadSocket()
	return p.peerErr()
}

// readArena fills dst from the peer's arena. epoch is that of the loan.
func (p *pipe) readArena(dst []byte, from extension.Address, epoch uint64) error {
	src, err := p.view(from, len(dst), epoch)
	if err != nil {
		return fmt.Errorf("%w: %w", transport.ErrNotSupported, err)
	}
	return safecopy.Do(func() { lane.Copy(dst, src) })
}

// view is viewCache.view for the peer's arena.
func (p *pipe) view(a extension.Address, n int, epoch uint64) ([]byte, error) {
	if p.peerMemory.arena == nil {
		p.ReadSocket() // the peer sent its arena before it published the loan
		if p.peerMemory.arena == nil {
			return nil, errors.New("cannot receive the peer's shared-memory file descriptor; raise ulimit -n")
		}
	}
	return p.peerMemory.view(a, n, epoch)
}
