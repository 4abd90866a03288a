package intranode

import (
	"context"
	"math"
	"sync/atomic"
)

// Between Begin and the program's next signal, the local ranks can publish how far they have advanced
// in a flow. Progress counts from 0 and uses the signal counters.

// SetProgress publishes this rank's progress, which must not decrease, and all its earlier writes.
func (n *Node) SetProgress(k int) { n.signal(k) }

// Progress returns the lowest progress of the local ranks. It may be negative.
func (n *Node) Progress() int {
	lowest := math.MaxInt
	for i := range n.segments {
		lowest = min(lowest, int(atomic.LoadUint64(n.segments[i].signals)-n.counters.signals))
	}
	return lowest
}

// WaitProgress blocks until the progress of all local ranks is at least k.
func (n *Node) WaitProgress(ctx context.Context, k int) error { return n.waitAllSignals(ctx, k) }

// EndProgress returns the counters to the program. All local ranks must pass the same limit, which
// no progress has exceeded.
func (n *Node) EndProgress(limit int) { n.counters.signals += uint64(limit) }
