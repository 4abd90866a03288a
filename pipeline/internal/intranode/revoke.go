package intranode

import (
	"cmp"
	"errors"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/transport"
)

// releaseTimeout is how long a rank waits after a failure for peers to release its buffers. A
// peer that is running needs only microseconds.
const releaseTimeout = 300 * time.Millisecond

// Revoke ends the peers' access to this rank's buffers, and this rank's access to theirs. It is called after a
// failure, of which the peers must have been notified.
//
// A running peer releases the buffers promptly. A peer that is stopped, for example by a debugger, does not,
// and may resume at any time. If a peer has not released the buffers within releaseTimeout, Revoke therefore
// replaces the pages that peers may write, so that this process no longer sees their writes. The peer may still
// read, but its next CheckLender fails, so it does not use that data.
func (n *Node) Revoke() {
	clear(n.operands[:]) // of a script that has failed

	n.loans.party.Revoke()
	n.devices.table.Abort()
	atomic.StoreUint64(n.own.word(borrowingOffset), 0)
	n.forgetHelps()

	if n.loans.exposed || slices.ContainsFunc(n.flows, func(f *Flow) bool { return f.exposed }) {
		if straggler := n.waitRelease(releaseTimeout); straggler >= 0 {
			n.detach()
		}
	}

	// A second call, when the group is closed, need not wait again.
	n.flows = nil
	n.loans.exposed = false
	n.loans.writable = extent{}
	n.forgetViews()
}

// detach disconnects the buffers from the peers that still use them. If that is impossible, it waits for those peers. It
// gives up only if they can do no more than read.
func (n *Node) detach() {
	writable := n.loans.writable
	err := n.SharedMemory.Revoke(writable.region, writable.off, writable.n)
	if err == nil {
		return
	}

	// The memory does not suffice for a copy of the pages, or the peers are in this process.
	straggler := n.waitRelease(n.peerTimeout())
	if straggler < 0 {
		return
	}
	if writable.n == 0 {
		n.Logger.Warn("a peer still reads this rank's buffers; do not free them until its call has returned",
			"peer_group_rank", n.Ranks[straggler])
		return
	}

	n.Logger.Warn("a failed call cannot return while a peer may write to its result; resume or kill the peer to end the wait",
		"peer_group_rank", n.Ranks[straggler], "err", err)
	n.waitRelease(math.MaxInt64)
}

// waitRelease waits until no peer can access this rank's buffers and returns -1. On timeout it
// returns the local rank of a peer that still can.
func (n *Node) waitRelease(timeout time.Duration) int {
	start := time.Now()
	for i := range n.members {
		for n.mayAccess(i) && !n.exited(i) {
			if time.Since(start) > timeout {
				return i
			}
			time.Sleep(extension.SpinDuration / 10)
		}
	}
	return -1
}

// mayAccess reports whether local rank i may still access this rank's host buffers.
func (n *Node) mayAccess(i int) bool {
	return atomic.LoadUint64(n.members[i].segment.word(borrowingOffset)) != 0
}

// exited reports whether the process of local rank i is known to have exited. The connections are closed by
// now, so they cannot tell. Instead it tries to read address 0 with cross-memory attach. The read always fails,
// but with a distinct error if the process no longer exists.
func (n *Node) exited(i int) bool {
	var b [1]byte
	return errors.Is(n.SharedMemory.ReadCMA(b[:], n.Ranks[i], 0), transport.ErrPeerLost)
}

func (n *Node) peerTimeout() time.Duration {
	return cmp.Or(max(n.PeerTimeout, 0), transport.DefaultPeerTimeout)
}
