package account

import (
	"time"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/observe"
)

// A small operation has no time for a lock or the clock. It only adds to a counter, which belongs to whoever runs the
// group's collectives or messages. The counter passes its sums to a tally after each call or, while the calls follow
// each other quickly, after up to maxStride of them.

const (
	// The stride doubles if its calls took less than minStrideTime, and returns to 1 after more than maxStrideTime.
	minStrideTime = 250 * time.Microsecond
	maxStrideTime = 4 * time.Millisecond
	maxStride     = 1024
)

const sizeClasses = 3

// sizeClass keeps the bulk of a step apart from small calls of the same operation, such as that for the loss.
func sizeClass(bytes int) int {
	switch {
	case bytes < 4<<10:
		return 0
	case bytes < 128<<10:
		return 1
	}
	return 2
}

// A Mode describes a send or receive; see observe.Tally.
type Mode struct{ Concurrent, Eager bool }

type counter struct {
	pending counts
	stride  int64
	mode    Mode

	tally     *tally // nil until the first call
	published observe.Time
}

// count adds a call, and reports whether the sums are due.
func (c *counter) count(bytes int) (due bool) {
	c.pending.calls++
	c.pending.bytes += int64(bytes)
	return c.pending.calls >= c.stride
}

// counters are the unlocked part of a Group.
type counters struct {
	// Whoever runs the collectives owns these fields.
	collectives    [maxCollectives][sizeClasses]counter
	allToAllV      counter
	sent, received []int64 // the pending bytes of allToAllV, by rank

	// The lock of the messages' engine guards this field. It and its elements are nil until they are needed.
	peers []*peerCounters
}

const (
	// Barrier is the argument of CountCollective for a barrier. No collective has this value.
	Barrier schedule.Collective = 0
	// maxCollectives exceeds all values of schedule.Collective.
	maxCollectives = 16
)

type peerCounters struct{ sends, receives [sizeClasses]counter }

// Open begins to count the operations of g, which identity describes. It must precede the other methods.
func (g *Group) Open(identity observe.Traffic) {
	l := g.Ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	g.traffic = l.trafficOf(identity)
}

// SetDimension records that g belongs to a mesh.
func (g *Group) SetDimension(d observe.Dimension) {
	l := g.Ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	g.traffic.Dimension = &d
}

// CountCollective counts a collective. running is 0 if it was not timed. Calls of CountCollective and CountAllToAllV
// must not overlap.
func (g *Group) CountCollective(collective schedule.Collective, bytes int, running time.Duration) {
	class := sizeClass(bytes)
	c := &g.collectives[collective][class]
	c.pending.running += running
	if !c.count(bytes) {
		return
	}

	name := observe.Barrier
	if collective != Barrier {
		name = collective.String()
	}
	g.publish(c, tallyKey{name: name, class: class})
}

// CountAllToAllV is like CountCollective. sent and received hold the number of elements by rank.
func (g *Group) CountAllToAllV(sent, received []int, elemSize, bytes int, running time.Duration) {
	c := &g.allToAllV
	if g.sent == nil {
		g.sent = make([]int64, len(sent))
		g.received = make([]int64, len(received))
	}
	for rank := range sent {
		g.sent[rank] += int64(sent[rank] * elemSize)
		g.received[rank] += int64(received[rank] * elemSize)
	}

	c.pending.running += running
	if c.count(bytes) {
		g.publish(c, tallyKey{name: observe.AllToAllV})
	}
}

// CountMessage counts a send or a receive. running is the time since both sides have made their calls, or 0 if it is
// eager. Calls of CountMessage must not overlap.
func (g *Group) CountMessage(isSend bool, peer, bytes int, mode Mode, running time.Duration) {
	if g.peers == nil {
		g.peers = make([]*peerCounters, len(g.LaunchRanks))
	}
	if g.peers[peer] == nil {
		g.peers[peer] = new(peerCounters)
	}

	class := sizeClass(bytes)
	name := observe.Recv
	c := &g.peers[peer].receives[class]
	if isSend {
		name = observe.Send
		c = &g.peers[peer].sends[class]
	}

	c.mode = mode
	c.pending.running += running
	if c.count(bytes) {
		g.publish(c, tallyKey{name: name, peer: peer, class: class})
	}
}

// publish passes the sums of c to its tally, at the end of a call.
func (g *Group) publish(c *counter, key tallyKey) {
	now := observe.Now()
	switch since := now.Sub(c.published); {
	case since < minStrideTime:
		c.stride = min(2*c.stride, maxStride)
	case since > maxStrideTime:
		c.stride = 1
	}
	c.published = now

	l := g.Ledger
	l.mu.Lock()
	defer l.mu.Unlock()

	if c.tally == nil {
		c.tally = g.traffic.tally(key)
	}
	g.flush(c)

	l.accrue(now)
	g.traffic.updated = l.accrued
	c.tally.addStamp(stamp{counts: c.tally.total, at: l.accrued, computing: l.computing(), allBytes: l.bytes})
}

// flush moves the sums of c to its tally, if it has one. The caller holds the Ledger's lock.
func (g *Group) flush(c *counter) {
	if c.tally == nil {
		return
	}

	g.Ledger.bytes += c.pending.bytes
	c.tally.total.add(c.pending)
	c.tally.mode = c.mode
	c.pending = counts{}
	if c == &g.allToAllV {
		c.tally.sent = moveSums(c.tally.sent, g.sent)
		c.tally.received = moveSums(c.tally.received, g.received)
	}
}

// moveSums adds pending to totals, which may be nil, and clears it.
func moveSums(totals, pending []int64) []int64 {
	if totals == nil {
		totals = make([]int64, len(pending))
	}
	for i, n := range pending {
		totals[i] += n
	}
	clear(pending)
	return totals
}

// Close completes the tallies of g. No operation may be running.
func (g *Group) Close() {
	l := g.Ledger
	l.mu.Lock()
	defer l.mu.Unlock()

	g.flush(&g.allToAllV)
	for class := range sizeClasses {
		for i := range g.collectives {
			g.flush(&g.collectives[i][class])
		}
		for _, p := range g.peers {
			if p != nil {
				g.flush(&p.sends[class])
				g.flush(&p.receives[class])
			}
		}
	}
}
