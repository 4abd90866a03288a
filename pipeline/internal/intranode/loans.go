package intranode

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// A rank lends a buffer by sending its address, under the rules of [lane.Loan]. It must not change the buffer until the
// borrower has counted the loan as returned. A Node revokes its loans only after a failure, and then makes no more, so the
// epoch of every loan is 0.
//
// Peers may also write to a rank's result through a mapping, so a rank that fails must find out whether one is doing that.
// Each rank has a flag for this in its control segment:
//
//	peer                              rank, in Node.Revoke
//	store borrowing                   increment the epoch
//	load the epoch; if not 0, fail    load borrowing; if set, wait or detach the memory
//
// Each side stores before it loads. So either the peer sees the revocation and does not touch the buffer, or the rank
// sees the peer.
type loans struct {
	party lane.Party

	debtors  []*member // that may not have returned this rank's loans
	exposed  bool      // peers may access this rank's host buffers
	writable extent    // the part of them that peers may write

	helps []help // the loans whose copying this rank has offered to share

	borrowed int    // loans that this rank has not returned
	views    []view // the peers' memory that this rank has borrowed
}

// An extent is a byte range of a region. The zero value is empty.
type extent struct {
	region transport.MemoryRegion
	off, n int
}

type view struct {
	rank   int
	memory mem.Memory
}

// Address returns the address at which the peers can map b from byte off on, or zero if they cannot.
func (n *Node) Address(b *job.Buffer, off int) extension.Address {
	if b.Shared == nil {
		return extension.Address{}
	}
	address, _ := n.SharedMemory.Address(b.Shared, b.Off+off)
	return address
}

// Lend sends a loan of data, which is in the buffers of j. It must be shared, or be accepted by [lane.CanExpose]. The
// operation must not end before [Node.AwaitLoans].
func (l *Lane) Lend(e Envelope, j *job.Job, loan *lane.Loan, data []byte) {
	loans := &l.n.loans
	loans.exposed = true
	loans.debtors = append(loans.debtors, l.peer)
	if loan.Reply.Segment != 0 {
		loans.writable = extent{j.Result.Shared, j.Result.Off, j.ResultLen}
	}
	l.peer.lent++

	l.n.waiter.unannounced = true
	sent := l.end.SendLoan(e.label(), loan)
	if loan.Share.Offered {
		loans.helps = append(loans.helps, help{lane: l, loan: sent, data: data, slots: l.end.Sent()})
	}
}

// LoanCondition returns what to wait for, if a peer has not returned all that this rank has lent.
func (n *Node) LoanCondition() (c Condition, outstanding bool) {
	for _, debtor := range n.loans.debtors {
		c = Condition{peer: debtor, offset: returnedOffset + wordSize*n.localRank, value: debtor.lent}
		if !c.holds() {
			return c, true
		}
	}
	return Condition{}, false
}

// AwaitLoans blocks until the peers have returned all that this rank has lent.
func (n *Node) AwaitLoans(ctx context.Context) error {
	if err := n.help(ctx); err != nil {
		return err
	}

	loans := &n.loans
	for c, outstanding := n.LoanCondition(); outstanding; c, outstanding = n.LoanCondition() {
		if err := n.Wait(ctx, c); err != nil {
			return err
		}
	}

	loans.debtors = loans.debtors[:0]
	loans.exposed = false
	loans.writable = extent{}
	return nil
}

// borrow sets f to the message of length bytes that loan describes.
func (l *Lane) borrow(loan *lane.Loan, length int, f *Fragment) (err error) {
	r := lane.Loan{Address: loan.Address, Factor: loan.Factor, Reply: loan.Reply} // a faulty peer can change the slot
	l.n.beginBorrowing()
	*f = Fragment{Lent: true, Factor: r.Factor}
	if loan.Share.Offered && l.peer.pid != 0 && length <= lane.MaxShared {
		f.share = loan
		f.finishedOffset = l.peerOffset + l.end.FinishedOffset()
	}
	if err := l.CheckLender(); err != nil {
		return err
	}

	if r.Address.Segment == 0 {
		f.address = uintptr(r.Address.Offset)
		return nil
	}
	data, err := l.n.view(l.peer.rank, r.Address, length)
	f.Data = data.Bytes()
	if err == nil && r.Reply.Segment != 0 {
		data, err = l.n.view(l.peer.rank, r.Reply, length)
		f.Reply = data.Bytes()
	}
	return err
}

// beginBorrowing sets this rank's borrowing flag. It must be called before the check that the lender has not
// revoked its memory; see loans.
func (n *Node) beginBorrowing() {
	n.loans.borrowed++
	if n.loans.borrowed == 1 {
		lane.StoreRelease(n.own.word(borrowingOffset), 1)
		lane.Fence()
	}
}

func (n *Node) endBorrowing() {
	n.loans.borrowed--
	if n.loans.borrowed == 0 {
		lane.StoreRelease(n.own.word(borrowingOffset), 0)
		n.forgetViews()
	}
}

// ReadLent fills dst from byte off of the loan f, which has no Data.
func (l *Lane) ReadLent(dst []byte, f *Fragment, off int) error {
	return l.n.SharedMemory.ReadCMA(dst, l.peer.rank, f.address+uintptr(off))
}

// CheckLender returns an error if the peer has abandoned the operation. Its application may then have reused
// the buffers, so the data that this rank has just read from them is not valid.
func (l *Lane) CheckLender() error { return l.peer.checkNotRevoked() }

func (m *member) checkNotRevoked() error {
	if lane.StillLent(m.segment.word(epochOffset), 0) {
		return nil
	}
	return m.opError(fmt.Errorf("%w: it has aborted the collective", transport.ErrPeerClosed))
}

// ReturnLoan tells the peer that this rank has finished reading f and writing the reply, and clears f.
func (l *Lane) ReturnLoan(f *Fragment) {
	*f = Fragment{}

	n := l.n
	l.peer.returned++
	lane.StoreRelease(n.own.word(returnedOffset+wordSize*l.peer.localRank), l.peer.returned)
	n.waiter.unannounced = true
	n.endBorrowing()
}

// view is mapMemory for a loan, which it remembers for OwnerOf.
func (n *Node) view(rank int, address extension.Address, bytes int) (mem.Memory, error) {
	m, err := n.mapMemory(rank, address, bytes)
	n.loans.views = append(n.loans.views, view{rank, m})
	return m, err
}

// mapMemory maps so many bytes of rank's memory at address.
func (n *Node) mapMemory(rank int, address extension.Address, bytes int) (mem.Memory, error) {
	if bytes == 0 {
		return mem.Memory{}, nil
	}

	m, err := n.SharedMemory.View(rank, address, bytes)
	if err != nil {
		return m, fmt.Errorf("intranode: map a peer's buffer: %w", err) // err names the peer
	}
	return m, nil
}

// forgetViews drops the references to the peers' buffers, after the last access to them. If the peers are in
// the same process, these references would keep the buffers from being collected.
func (n *Node) forgetViews() {
	clear(n.loans.views)
	n.loans.views = n.loans.views[:0]
}

// OwnerOf returns the rank whose buffer an unfinished operation has mapped at address, or -1.
func (n *Node) OwnerOf(address uintptr) int {
	isIn := func(m mem.Memory) bool { return address-m.Address() < uintptr(m.Len()) }
	for _, v := range n.loans.views {
		if isIn(v.memory) {
			return v.rank
		}
	}

	for _, f := range n.flows {
		for i := range f.headers {
			if isIn(f.headers[i].src) || isIn(f.headers[i].dst) {
				return n.Ranks[i]
			}
		}
	}
	return -1
}
