package intranode

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// releaseTimeout is how long a rank waits after a failure until the others have let go of its
	// buffers. They have all heard of it, and need microseconds where each has a processor.
	releaseTimeout = 300 * time.Millisecond
	// deviceReleaseTimeout is the same for buffers on devices, which another rank reads at most, but
	// which must not be freed meanwhile.
	deviceReleaseTimeout = time.Second
)

// peerAccess is what other ranks may do with this one's buffers.
type peerAccess struct {
	exposed  bool   // use those of the host
	since    uint64 // the operation since which they may use those on a device
	retained bool   // they keep these from the last operation for the next
	failed   bool   // the last operation failed while others read this rank's buffers
	writable extent // where they may write then
}

// extent is a part of a region; none when that is nil.
type extent struct {
	region transport.MemoryRegion
	off, n int
}

// HandleFailure turns the panic of a user's operator into an error, and notes whether the operation has failed. Others may then still write to its
// result, where that is memory that they address.
func (n *Node) HandleFailure(err *error) {
	if v := recover(); v != nil {
		*err = reduce.RecoveredError(v)
	}
	if *err == nil {
		return
	}
	l, r := &n.peerAccess, &n.op
	l.failed, l.writable = l.exposed || r.OnDevice, extent{}
	if r.Result.Shared != nil && n.needsResult(n.Rank) { // nobody writes others' results elsewhere
		l.writable = extent{r.Result.Shared, r.Result.Off, r.ResultLen}
	}
}

// Revoke gives the caller this rank's buffers back after a failure, of which the other members
// know. They let go of them at once, unless one is frozen. That one may thaw at any time: it
// then writes where nobody sees it, and finds no signal with which it could end the operation and
// believe what it has read.
func (n *Node) Revoke() {
	_ = n.closeImports()      // what has failed was reported
	if n.peerAccess.exposed { // who has not read this rank's line will not
		atomic.StoreUint64(&n.segments[n.localRank].headers[n.counters.headers&1].seq, 0)
	}
	if n.peerAccess.failed {
		atomic.StoreUint64(n.segments[n.localRank].signals, 0)
	}
	if straggler := n.waitRelease(releaseTimeout); straggler >= 0 {
		n.detach(straggler)
	}
	n.peerAccess.since, n.peerAccess.exposed, n.peerAccess.writable = 0, false, extent{} // whoever closes the group need not wait once more
}

// detach takes away the buffers that members still use, of whom late is one.
func (n *Node) detach(straggler int) {
	err := n.SharedMemory.Revoke(n.peerAccess.writable.region, n.peerAccess.writable.off, n.peerAccess.writable.n)
	switch {
	case errors.Is(err, transport.ErrNotSupported): // it cannot be frozen, only slow
		straggler = n.waitRelease(transport.DefaultPeerTimeout)
	case n.peerAccess.exposed && err == nil:
		return
	case !n.peerAccess.exposed:
		straggler = n.waitRelease(deviceReleaseTimeout)
	}
	if straggler >= 0 {
		n.Logger.Warn("a rank does not let go of this one's buffers; do not use or free them before its process has ended", "rank", n.Ranks[straggler], "err", err)
	}
}

// waitRelease waits until no member uses this rank's buffers, and returns the index of one that still
// does after that time, or -1.
func (n *Node) waitRelease(timeout time.Duration) int {
	end := time.Now().Add(timeout)
	for i := range n.segments {
		for i != n.localRank && n.mayAccess(i) && !n.exited(i) {
			if time.Now().After(end) {
				return i
			}
			time.Sleep(transport.SpinDuration / 10)
		}
	}
	return -1
}

// mayAccess says that member i may still use this rank's buffers. Who has begun no operation since they were
// offered has not seen where they are.
func (n *Node) mayAccess(i int) bool {
	b, l := &n.segments[i], n.segments[i].headers[n.counters.headers&1]
	released := atomic.LoadUint64(b.released)
	start := max(atomic.LoadUint64(&b.headers[0].seq), atomic.LoadUint64(&b.headers[1].seq))
	return start >= n.peerAccess.since && released < n.peerAccess.since || // on a device
		n.peerAccess.exposed && atomic.LoadUint64(&l.seq) == n.counters.headers && l.digest == n.counters.digest && released < n.counters.headers
}

// exited reports whether the process of member i is known to have ended: the kernel does not
// even look where it is to read. Connections cannot tell; they are closed by now.
func (n *Node) exited(i int) bool {
	var b [1]byte
	return errors.Is(n.SharedMemory.ReadCMA(b[:], n.Ranks[i], 0), transport.ErrPeerLost)
}
