package intranode

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/sys/lane"
)

// This file lets a lender that has nothing else to do copy a part of its loan; see [lane.Share]. The borrower consumes the
// slot of the loan as soon as it has seen it, and then opens the Share in that slot. The slot stays intact, because the lender
// does not send 64 further messages before the loan is returned.

// A help is a loan whose copying this rank has offered to share.
type help struct {
	lane  *Lane
	share *lane.Share
	data  []byte
	slots uint64 // that the borrower has consumed once it has seen the loan
}

// CanShare reports whether the ends of l can share the copying of a loan of n bytes.
func (l *Lane) CanShare(n int) bool {
	return l.peer.pid != 0 && n >= lane.MinShared && n <= lane.MaxShared
}

// help copies parts of this rank's loans until none is unclaimed.
func (n *Node) help(ctx context.Context) error {
	defer n.forgetHelps()
	for _, h := range n.loans.helps {
		if err := n.Wait(ctx, h.lane.consumedCondition(h.slots)); err != nil {
			return err
		}

		h.share.AwaitOpen(n.waiter.polls)
		for h.share.Help(h.data, h.lane.peer.pid) {
			n.waiter.unannounced = true
			n.Notify()
		}
	}
	return nil
}

func (n *Node) forgetHelps() {
	clear(n.loans.helps) // do not retain the caller's buffers
	n.loans.helps = n.loans.helps[:0]
}

// IsShared reports whether the lender of f offers to copy a part of it.
func (f *Fragment) IsShared() bool { return f.share != nil }

// Claim returns the next byte range of the shared loan f that this rank has to copy to dst, the buffer for the whole message.
// If there is none, the caller must call FinishShare. Only one loan can be in this state at a time.
func (l *Lane) Claim(f *Fragment, dst []byte) (start, end int, ok bool) {
	loans := &l.n.loans
	if !loans.shared.IsOpen() {
		loans.shared.Open(f.share, dst, l.peer.pid)
		loans.sharedBy = l
		l.n.Notify()
	}
	return loans.shared.Claim()
}

// FinishShare reports whether all of f has been copied. If not, the caller must wait for c, and call Claim again.
func (l *Lane) FinishShare(f *Fragment) (c Condition, done bool) {
	shared := &l.n.loans.shared
	c = Condition{peer: l.peer, offset: f.finishedOffset, value: shared.Awaited()}
	return c, shared.Done()
}

// revokeShare ends a lender's access to this rank's result.
func (n *Node) revokeShare() {
	n.forgetHelps()
	if !n.loans.shared.Revoke(n.peerTimeout()) {
		n.Logger.Warn("a peer has not finished writing to this rank's result; do not use or free it until its process exits",
			"peer_group_rank", n.loans.sharedBy.peer.rank)
	}
}
