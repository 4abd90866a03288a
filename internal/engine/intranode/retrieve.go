package intranode

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// letGoTime is how long a rank waits after a failure until the others have let go of its
	// buffers. They have all heard of it, and need microseconds where each has a processor.
	letGoTime = 300 * time.Millisecond
	// freeTime is the same for buffers on devices, which another rank reads at most, but
	// which must not be freed meanwhile.
	freeTime = time.Second
)

// lending is what other ranks may do with this one's buffers.
type lending struct {
	exposed bool   // use those of the host
	since   uint64 // the operation since which they may use those on a device
	more    bool   // they keep these from the last operation for the next
	broken  bool   // the last operation failed while others read this rank's buffers
	written extent // where they may write then
}

// extent is a part of a region; none when that is nil.
type extent struct {
	region transport.MemoryRegion
	off, n int
}

// Ended turns the panic of a user's operator into an error, and notes whether the operation has failed. Others may then still write to its
// result, where that is memory that they address.
func (n *Node) Ended(err *error) {
	if v := recover(); v != nil {
		*err = reduce.RecoveredError(v)
	}
	if *err == nil {
		return
	}
	l, r := &n.lending, &n.run
	l.broken, l.written = l.exposed || r.OnDevice, extent{}
	if r.Result.Shared != nil && n.needsResult(n.Rank) { // nobody writes others' results elsewhere
		l.written = extent{r.Result.Shared, r.Result.Off, r.ResultLen}
	}
}

// Retrieve gives the caller this rank's buffers back after a failure, of which the other members
// know. They let go of them at once, unless one is frozen. That one may thaw at any time: it
// then writes where nobody sees it, and finds no signal with which it could end the operation and
// believe what it has read.
func (n *Node) Retrieve() {
	_ = n.letGo()          // what has failed was reported
	if n.lending.exposed { // who has not read this rank's line will not
		atomic.StoreUint64(&n.segments[n.me].lines[n.count.lines&1].number, 0)
	}
	if n.lending.broken {
		atomic.StoreUint64(n.segments[n.me].signals, 0)
	}
	if late := n.awaitLeave(letGoTime); late >= 0 {
		n.detach(late)
	}
	n.lending.since, n.lending.exposed, n.lending.written = 0, false, extent{} // whoever closes the group need not wait once more
}

// detach takes away the buffers that members still use, of whom late is one.
func (n *Node) detach(late int) {
	err := n.Direct.Detach(n.lending.written.region, n.lending.written.off, n.lending.written.n)
	switch {
	case errors.Is(err, transport.ErrNotSupported): // it cannot be frozen, only slow
		late = n.awaitLeave(transport.DefaultPeerTimeout)
	case n.lending.exposed && err == nil:
		return
	case !n.lending.exposed:
		late = n.awaitLeave(freeTime)
	}
	if late >= 0 {
		n.Log.Warn("a rank does not let go of this one's buffers; do not use or free them before its process has ended", "rank", n.Ranks[late], "err", err)
	}
}

// awaitLeave waits until no member uses this rank's buffers, and returns the index of one that still
// does after that time, or -1.
func (n *Node) awaitLeave(long time.Duration) int {
	end := time.Now().Add(long)
	for i := range n.segments {
		for i != n.me && n.uses(i) && !n.died(i) {
			if time.Now().After(end) {
				return i
			}
			time.Sleep(transport.LookFor / 10)
		}
	}
	return -1
}

// uses says that member i may still use this rank's buffers. Who has begun no operation since they were
// offered has not seen where they are.
func (n *Node) uses(i int) bool {
	b, l := &n.segments[i], n.segments[i].lines[n.count.lines&1]
	left := atomic.LoadUint64(b.released)
	began := max(atomic.LoadUint64(&b.lines[0].number), atomic.LoadUint64(&b.lines[1].number))
	return began >= n.lending.since && left < n.lending.since || // on a device
		n.lending.exposed && atomic.LoadUint64(&l.number) == n.count.lines && l.digest == n.count.digest && left < n.count.lines
}

// died reports whether the process of member i is known to have ended: the kernel does not
// even look where it is to read. Connections cannot tell; they are closed by now.
func (n *Node) died(i int) bool {
	var b [1]byte
	return errors.Is(n.Direct.Fetch(b[:], n.Ranks[i], 0), transport.ErrPeerLost)
}
