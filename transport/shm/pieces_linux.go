package shm

import (
	"fmt"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// This file moves the messages of posted requests over the lane of a pipe. A message is
// copied in one or more pieces. Alternatively, one slot holds a loan, which tells the receiver where to read the send
// buffer; see loan_linux.go.

const (
	// A message of up to maxFinelyDivided bytes has pieces of finePiece bytes, so that the receiver copies one while
	// the sender copies the next.
	maxFinelyDivided = 64 << 10
	finePiece        = 16 << 10
	// piecesPerCall is the most pieces that one call of Send or Recv copies, so that a long message
	// does not starve the other requests.
	piecesPerCall = 8
)

// sender is the private state of a pipe's sending direction. A message takes one of these paths:
//
//	         makeLoan succeeds               the receiver takes it
//	start  -------------------->   lent    ------------------------>  done
//	  |                              |                                 ^
//	  |                              | the receiver declines it        |
//	  |      otherwise               v        the last is published    |
//	  +------------------------->  pieces  ----------------------------+
type sender struct {
	copied   int        // bytes of the current message
	loan     *lane.Loan // of the current message, until it is answered
	declined bool       // the receiver has declined the current message's loan
}

// Send implements [stream.Pipe]. Each call moves the message along the paths drawn at [sender].
func (p *pipe) Send(b []byte, seq, tag uint32) (stream.Progress, error) {
	tx := &p.tx
	label := uint64(seq) | uint64(tag)<<32

	// Check the peer before the loan. In the other order, the peer could take the loan and close
	// between the two loads, and a send that was delivered would fail.
	peerErr := p.peerErr()
	if tx.loan != nil {
		switch atomic.LoadUint32(&tx.loan.Answer) {
		case loanTaken:
			tx.loan = nil
			return stream.Done, nil
		case loanDeclined:
			tx.loan = nil
			tx.declined = true
		default: // no answer yet
			if peerErr == nil && p.help(b) {
				return stream.Advanced, nil
			}
			return stream.Blocked, peerErr
		}
	}
	if !p.lane.HasRoom() || peerErr != nil {
		return stream.Blocked, peerErr
	}

	if isNew := tx.copied == 0 && !tx.declined; isNew && len(b) >= lane.MinMappedMessage {
		if loan, ok := p.makeLoan(b); ok {
			tx.loan = p.lane.SendLoan(label, &loan)
			p.notify(wakeForRecv)
			return stream.Advanced, nil
		}
	}

	return p.sendPieces(b, label)
}

// SendBody implements [extension.MessageLane]. It leaves a loan to a request, because only the transport's lock keeps Close
// from revoking that loan too early.
func (p *pipe) SendBody(b []byte, polls int, seq uint32) (done bool) {
	if p.mayLend(b) {
		return false
	}

	for atomic.LoadUint32(&p.peer.closed) == 0 {
		progress, err := p.sendPieces(b, uint64(seq))
		if progress == stream.Done {
			return true
		}
		if err != nil || (progress == stream.Blocked && !p.lane.AwaitRoom(polls)) {
			break
		}
	}
	return false
}

// sendPieces copies the next pieces of b into the lane, and wakes the peer.
func (p *pipe) sendPieces(b []byte, label uint64) (progress stream.Progress, err error) {
	err = safecopy.Do(func() { progress = p.copyPieces(b, label) })
	if progress != stream.Blocked {
		p.notify(wakeForRecv)
	}
	return progress, err
}

// copyPieces is the part of sendPieces that may fault.
func (p *pipe) copyPieces(b []byte, label uint64) stream.Progress {
	p.pool.SetCrowded(p.t.Host().Oversubscribed()) // here, because the Host may be unknown when the pipe opens

	tx := &p.tx
	limit := p.maxPiece
	if len(b) <= maxFinelyDivided {
		limit = min(limit, finePiece)
	}

	progress := stream.Blocked
	for range piecesPerCall {
		size := min(len(b)-tx.copied, limit)
		if !p.sendPiece(label, len(b), b[tx.copied:][:size]) {
			break
		}

		tx.copied += size
		if tx.copied == len(b) {
			tx.copied = 0
			tx.declined = false
			return stream.Done
		}
		progress = stream.Advanced
	}
	return progress
}

// receiver is the private state of a pipe's receiving direction.
type receiver struct {
	copied int // bytes of the current message
	posted int // the size in bytes of the buffer that waits for that message, or 0
}

// Recv implements [stream.Pipe].
func (p *pipe) Recv(b []byte) (stream.Envelope, stream.Progress, error) {
	e, progress, err := p.receivePieces(b)

	p.rx.posted = len(b)
	if progress == stream.Done {
		p.rx.posted = 0
	}
	return e, progress, err
}

// receivePieces copies the next pieces of the current message to b.
func (p *pipe) receivePieces(b []byte) (e stream.Envelope, progress stream.Progress, err error) {
	rx := &p.rx

	// Check the peer before the lane. In the other order, the peer could send and close between
	// the two loads, and its last message would be lost.
	peerErr := p.peerErr()
	for range piecesPerCall {
		s := p.lane.Peek()
		if s == nil {
			return e, progress, peerErr
		}

		// A faulty peer can change the slot at any time, so read each field once and check the copy.
		label := s.Label
		isLoan := s.Form() == lane.Lent
		header, data, total := p.decode(s)
		if isLoan {
			total = int(s.Loan().Length)
		}
		e = stream.Envelope{Seq: uint32(label), Tag: uint32(label >> 32), Len: total}

		switch {
		case e.Len > len(b):
			return e, progress, fmt.Errorf("%w: got %d bytes (operation %d, tag %#x), receive buffer holds %d",
				transport.ErrTruncated, e.Len, e.Seq, e.Tag, len(b))
		case (data == nil && !isLoan) || len(header)+len(data) > e.Len-rx.copied:
			return e, progress, fmt.Errorf("%w: invalid piece at offset %d of a message of %d bytes",
				transport.ErrProtocol, rx.copied, e.Len)
		case isLoan && peerErr == nil:
			return e, p.takeLoan(s.Loan(), b[:e.Len]), nil
		case isLoan: // its sender is gone
			return e, progress, peerErr
		}

		done, err := p.takePiece(b[:e.Len], header, data)
		if err != nil {
			return e, progress, err
		}
		if done {
			return e, stream.Done, nil
		}
		progress = stream.Advanced
	}
	return e, progress, nil
}

// RecvBody implements [extension.MessageLane]. It leaves a loan, and anything unexpected, to a request.
func (p *pipe) RecvBody(b []byte, polls int, seq uint32) (done bool) {
	for !done {
		s := p.lane.Poll(polls, 0)
		if s == nil || s.Label != uint64(seq) {
			return false
		}
		header, data, total := p.decode(s)
		if len(data) == 0 || total != len(b) || len(header)+len(data) > total-p.rx.copied {
			return false
		}

		var err error
		if done, err = p.takePiece(b, header, data); err != nil {
			return false
		}
	}
	return true
}

// takePiece copies the piece in the next slot to its place in b, the buffer of the whole message, and reports whether it was the
// last. The piece is a result of decode, and must fit.
func (p *pipe) takePiece(b, header, data []byte) (done bool, err error) {
	rx := &p.rx
	err = safecopy.Do(func() {
		n := copy(b[rx.copied:], header)
		lane.Copy(b[rx.copied+n:], data)
	})
	if err != nil {
		return false, err
	}
	p.Take()

	rx.copied += len(header) + len(data)
	if rx.copied < len(b) {
		return false, nil
	}
	rx.copied = 0
	return true, nil
}
