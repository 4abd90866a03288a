package intranode

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
)

// This file lets a lender that has nothing else to do copy a part of its loan; see [lane.Share]. The borrower opens the Share
// in the slot of the loan, and then consumes that slot. The slot stays intact, because the lender does not send
// lane.SlotCount further messages before the loan is returned.

// A help is a loan whose copying this rank has offered to share.
type help struct {
	lane  *Lane
	loan  *lane.Loan
	data  []byte
	slots uint64 // that the borrower has consumed once it has seen the loan
}

// CanShare reports whether the ends of l should try to share the copying of a loan of n bytes.
func (l *Lane) CanShare(n int, isMapped bool) bool {
	least := lane.MinShared
	if isMapped {
		least = lane.MinSharedMapped
	}
	return l.peer.pid != 0 && n >= least && n <= lane.MaxShared
}

// help copies parts of this rank's loans until none is unclaimed.
func (n *Node) help(ctx context.Context) error {
	defer n.forgetHelps()
	for _, h := range n.loans.helps {
		if err := n.Wait(ctx, h.lane.consumedCondition(h.slots)); err != nil {
			return err
		}
		n.copyParts(&h)
	}
	return nil
}

// copyParts implements help for a loan that the borrower has seen.
func (n *Node) copyParts(h *help) {
	peer := h.lane.peer
	var mapped []byte
	if reply := h.loan.Reply; reply.Segment != 0 {
		n.beginBorrowing()

		// A failure here is no error. The borrower may have copied everything already, and then freed its buffer or
		// closed its group. Otherwise it copies the rest, or AwaitLoans reports why it does not.
		view, err := n.view(peer.rank, reply, len(h.data))
		if err != nil || peer.checkNotRevoked() != nil {
			n.endBorrowing()
			return
		}
		mapped = view.Bytes()
	}

	for h.lane.end.Help(&h.loan.Share, h.data, mapped, peer.pid) {
		n.waiter.unannounced = true
		n.Notify()
	}
	if mapped != nil {
		n.endBorrowing() // not after a fault, for which OwnerOf needs the view
	}
}

func (n *Node) forgetHelps() {
	clear(n.loans.helps) // do not retain the caller's buffers
	n.loans.helps = n.loans.helps[:0]
}

// Share lets the lender of f copy a part of it to the given chunk of j's result, if the lender has offered that and it pays.
// It reports whether it did. The caller must call it before Consume, and then use Claim and FinishShare before it shares
// another loan.
func (l *Lane) Share(f *Fragment, j *job.Job, chunk *job.Chunk) bool {
	if f.share == nil {
		return false
	}

	loans := &l.n.loans
	dst := j.Result.Bytes(chunk.Result, chunk.Len)
	reply := l.n.Address(&j.Result, chunk.Result)
	switch {
	case reply.Segment != 0:
		f.share.Reply = reply
		loans.exposed = true
		loans.writable = extent{j.Result.Shared, j.Result.Off, j.ResultLen}
	case f.Data != nil && chunk.Len < lane.MinSharedMixed, !lane.CanExpose(dst):
		return false
	}

	loans.party.Open(&l.end, &f.share.Share, dst, l.peer.pid)
	return true
}

// Claim returns the next byte range of the shared loan that this rank has to copy. If there is none, the caller must call
// FinishShare.
func (l *Lane) Claim() (start, end int, ok bool) { return l.n.loans.party.Claim() }

// FinishShare reports whether all of f has been copied. If not, the caller must wait for c, and call Claim again.
func (l *Lane) FinishShare(f *Fragment) (c Condition, done bool) {
	party := &l.n.loans.party
	c = Condition{peer: l.peer, offset: f.finishedOffset, value: party.Awaited()}
	if !party.Done() {
		return c, false
	}

	// A rank that has lent nothing does not call AwaitLoans.
	if loans := &l.n.loans; len(loans.debtors) == 0 {
		loans.exposed = false
		loans.writable = extent{}
	}
	return c, true
}
