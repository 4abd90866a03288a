package record

import (
	"time"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/observe"
)

// This file counts calls and bytes. The totals are in the tallies of the Ledger, but updating a tally takes
// the Ledger's lock and a reading of the clock, which is too slow for every small operation.
//
// An operation therefore only adds to a counter, which needs no lock of its own, because only the goroutine
// that runs the group's collectives or messages uses it. The counter publishes its sums to the tally once per
// stride of calls. The stride is 1 while calls are rare, and grows up to maxStride while they follow each
// other quickly.

const (
	// The stride doubles if its calls took less than minStrideTime, and returns to 1 after more than maxStrideTime.
	minStrideTime = 250 * time.Microsecond
	maxStrideTime = 4 * time.Millisecond
	maxStride     = 1024
)

const sizeClasses = 3

// sizeClass returns the class of a call's size. Each class has its own tally, so that the large calls of a
// training step are not averaged with small calls of the same operation, such as the AllReduce of the loss.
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

// count adds a call, and reports whether the stride is complete, in which case the caller must publish the
// sums.
func (c *counter) count(bytes int) (due bool) {
	c.pending.calls++
	c.pending.bytes += int64(bytes)
	return c.pending.calls >= c.stride
}

// counters hold the sums that a Log has yet to pass to its Ledger.
type counters struct {
	// Whoever runs the collectives owns these fields.
	collectives    [maxCollectives][sizeClasses]counter
	allToAllV      counter
	sent, received []int64 // the pending bytes of allToAllV, by rank

	// The lock of the messages' engine guards this field. It and its elements are nil until they are needed.
	peers []*peerCounters
}

// maxCollectives exceeds all values of schedule.Collective. No collective has the value 0, so the counters
// use that index for barriers.
const maxCollectives = 16

type peerCounters struct{ sends, receives [sizeClasses]counter }

// SetDimension records that the group belongs to a mesh.
func (l *Log) SetDimension(d observe.Dimension) {
	l.ledger.mu.Lock()
	defer l.ledger.mu.Unlock()
	l.traffic.Dimension = &d
}

// kind returns the index of call in counters.collectives.
func (call *Collective) kind() schedule.Collective {
	if call.Template.Fingerprint.Caller == wire.Barrier {
		return 0
	}
	return schedule.Collective(call.Template.Fingerprint.Collective)
}

func (call *Collective) tallyKey() tallyKey {
	key := tallyKey{name: observe.Barrier, class: sizeClass(call.TallyBytes)}
	if kind := call.kind(); kind != 0 {
		key.name = kind.String()
	}
	return key
}

func (l *Log) countAllToAllV(call *Collective, running time.Duration) {
	c := &l.counters.allToAllV
	if l.counters.sent == nil {
		l.counters.sent = make([]int64, len(call.SentEnds))
		l.counters.received = make([]int64, len(call.ReceivedEnds))
	}
	for rank := range call.SentEnds {
		l.counters.sent[rank] += int64(schedule.BlockLen(call.SentEnds, rank))
		l.counters.received[rank] += int64(schedule.BlockLen(call.ReceivedEnds, rank))
	}

	c.pending.running += running
	if c.count(call.TallyBytes) {
		l.publish(c, tallyKey{name: observe.AllToAllV})
	}
}

// CountMessage counts a send or a receive. running is the time that the message took after both sides had
// made their calls. It is 0 for an eager message, which did not wait for the other side. Calls of
// CountMessage must not overlap.
func (l *Log) CountMessage(isSend bool, peer, bytes int, mode Mode, running time.Duration) {
	if l.counters.peers == nil {
		l.counters.peers = make([]*peerCounters, l.group.Size)
	}
	if l.counters.peers[peer] == nil {
		l.counters.peers[peer] = new(peerCounters)
	}

	class := sizeClass(bytes)
	name := observe.Recv
	c := &l.counters.peers[peer].receives[class]
	if isSend {
		name = observe.Send
		c = &l.counters.peers[peer].sends[class]
	}

	c.mode = mode
	c.pending.running += running
	if c.count(bytes) {
		l.publish(c, tallyKey{name: name, peer: peer, class: class})
	}
}

// publish passes the sums of c to its tally, at the end of a call.
func (l *Log) publish(c *counter, key tallyKey) {
	now := observe.Now()
	switch since := now.Sub(c.published); {
	case since < minStrideTime:
		c.stride = min(2*c.stride, maxStride)
	case since > maxStrideTime:
		c.stride = 1
	}
	c.published = now

	l.ledger.mu.Lock()
	defer l.ledger.mu.Unlock()

	if c.tally == nil {
		c.tally = l.traffic.tally(key)
	}
	l.flush(c)

	l.ledger.accrue(now)
	l.traffic.updated = l.ledger.accrued
	c.tally.addStamp(stamp{counts: c.tally.total, at: l.ledger.accrued, computing: l.ledger.computing(), allBytes: l.ledger.bytes})
}

// flush moves the sums of c to its tally, if it has one. The caller holds the Ledger's lock.
func (l *Log) flush(c *counter) {
	if c.tally == nil {
		return
	}

	l.ledger.bytes += c.pending.bytes
	c.tally.total.add(c.pending)
	c.tally.mode = c.mode
	c.pending = counts{}
	if c == &l.counters.allToAllV {
		c.tally.sent = moveSums(c.tally.sent, l.counters.sent)
		c.tally.received = moveSums(c.tally.received, l.counters.received)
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

// flushCounters completes the tallies of l. No operation may be running.
func (l *Log) flushCounters() {
	l.ledger.mu.Lock()
	defer l.ledger.mu.Unlock()

	l.flush(&l.counters.allToAllV)
	for class := range sizeClasses {
		for i := range l.counters.collectives {
			l.flush(&l.counters.collectives[i][class])
		}
		for _, p := range l.counters.peers {
			if p != nil {
				l.flush(&p.sends[class])
				l.flush(&p.receives[class])
			}
		}
	}
}
