package intranode

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/observe"
)

// holdMicroseconds is how long a rank that has its own CPU polls before it records a wait and hands it to the transport,
// which yields the CPU. That covers the time in which a peer handles a piece. Recording and yielding would delay each such
// piece by about a microsecond.
const holdMicroseconds = 10

// compareInterval is the longest time for which a rank sleeps before it calls Node.compareCalls to look for a
// mismatch. Comparing in every wait would cost a cache miss per local rank.
const compareInterval = 50 * time.Millisecond

// A Condition holds once a word in the segment of a peer has reached a value.
type Condition struct {
	peer   *member
	offset int
	value  uint64
	polled bool // the rank has already spun on it
}

// Rank returns the peer on which c depends.
func (c Condition) Rank() int { return c.peer.rank }

func (c Condition) holds() bool { return atomic.LoadUint64(c.peer.segment.word(c.offset)) >= c.value }

// waiter holds the state of a Node's waits.
type waiter struct {
	polls int // that take a microsecond, or 1 if the host is oversubscribed
	// unannounced is set if this rank has stored something that a sleeping peer may be waiting for.
	unannounced bool

	timer    *time.Timer // ends a sleep after compareInterval
	timerSet atomic.Bool
	compared uint64 // the latest operation at the time of the latest comparison
}

func (n *Node) initWaiter() {
	w := &n.waiter
	w.polls = 1
	if !n.Host.Oversubscribed() {
		w.polls = lane.PollsPerMicrosecond()
	}
}

func (w *waiter) stop() {
	if w.timer != nil {
		w.timer.Stop()
	}
}

// Notify wakes the peers that are sleeping until this rank sends or consumes a message, or returns a loan. The
// caller must call it before it ends an operation or turns to other work. Wait calls it too.
//
// The methods that send, consume and return do not notify by themselves. Notify needs a memory fence, which
// stalls the CPU until the earlier stores have reached the cache, so one call should cover many stores.
func (n *Node) Notify() {
	if n.waiter.unannounced {
		n.waiter.unannounced = false
		lane.Fence()
		n.SharedMemory.Notify()
		if n.HasRemoteRanks {
			n.wakeTransports()
		}
	}
}

// Nudge wakes the peers that have been asleep for a while, and needs no fence. It may miss one that is just falling asleep, so the
// caller must still call Notify in the end. It is for a long operation, which would otherwise stall after each piece.
func (n *Node) Nudge() { n.SharedMemory.Notify() }

// wakeTransports wakes the peers that wait for local and remote ranks at once.
func (n *Node) wakeTransports() {
	for _, m := range n.toPeers {
		n.SharedMemory.WakePeer(m.Peer)
	}
}

// Check returns an error if c can never hold, because the ranks' calls differ or the peer is gone. It is for a
// caller that is about to sleep in a transport instead of calling Wait.
func (n *Node) Check(c Condition) error {
	gone := n.control.Gone(c.peer.rank) // first, because only then is the peer's segment final
	if err := n.compareCalls(); err != nil {
		return err
	}
	if gone != nil && !c.holds() {
		return c.peer.opError(gone)
	}
	return nil
}

// Wait blocks until c holds.
func (n *Node) Wait(ctx context.Context, c Condition) error {
	word := c.peer.segment.word(c.offset)
	if !c.polled && lane.PollWord(word, c.value, n.waiter.polls) {
		return nil
	}

	n.Notify()
	for i := 0; i < holdMicroseconds && !n.control.HasOtherWork(); i++ {
		if lane.PollWord(word, c.value, n.waiter.polls) {
			return nil
		}
	}
	return n.sleep(ctx, c)
}

func (n *Node) sleep(ctx context.Context, c Condition) error {
	n.control.Log.SetWaitingFor(c.peer.rank)
	n.control.Log.Tracer.BeginPeer(observe.Waiting, 0, c.peer.rank, 0)
	defer n.control.Log.Tracer.End(observe.Waiting, 0)

	for first := true; n.control.Spin(c.peer.rank, first); first = false {
		if c.holds() {
			n.control.Log.SetWaitingFor(-1)
			return nil
		}
	}

	w := &n.waiter
	for {
		if err := n.control.BeforeWait(ctx); err != nil {
			return err
		}
		if w.compared != n.calls.latest.number {
			n.setTimer()
		}

		reached, err := n.SharedMemory.Await(ctx, c.peer.rank, c.offset, c.value)
		if reached || c.holds() {
			n.control.Log.SetWaitingFor(-1)
			return nil
		}

		// Look for a mismatch before returning err, because a mismatch also explains why a peer has left early. One
		// comparison per operation suffices: each rank compares after it has entered the operation, so the last rank
		// to enter sees the calls of all others.
		w.compared = n.calls.latest.number
		if mismatch := n.compareCalls(); mismatch != nil {
			return mismatch
		}
		if err != nil {
			return n.control.CauseOr(ctx, err)
		}
	}
}

// setTimer makes sure that Await returns within compareInterval.
func (n *Node) setTimer() {
	w := &n.waiter
	if w.timerSet.Load() {
		return
	}

	w.timerSet.Store(true)
	if w.timer == nil {
		w.timer = time.AfterFunc(compareInterval, n.interruptSleep)
	} else {
		w.timer.Reset(compareInterval)
	}
}

// interruptSleep runs on a goroutine of the timer.
func (n *Node) interruptSleep() {
	n.waiter.timerSet.Store(false) // first, because a rank that still sees it set relies on the wakeup
	n.SharedMemory.Wake()
}
