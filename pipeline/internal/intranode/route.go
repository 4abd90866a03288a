package intranode

import (
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/mem"
)

// A RouteEnd is one end of a local route of a flow. Each end has a counter in its record of the flow: the
// sender counts the messages that are ready, and the receiver those that it has finished reading.
// The counters are equal between operations. The data stays in the sender's memory, so no rank writes
// to a peer.
type RouteEnd struct {
	// Index numbers the routes of the sender from 0. Those for inputs come after all others.
	Index int

	n           *Node
	peer        int
	own, theirs *uint64
}

// RouteEnd returns this rank's end of the local route rt, on which it sends if sending is set.
func (f *Flow) RouteEnd(rt *program.Route, sending bool) RouteEnd {
	n := f.n
	ranks := len(n.Ranks)
	self, peer := n.localRank, n.memberOf(rt.Peer).localRank
	kind := 0
	if rt.Inputs {
		kind = 1
	}

	ownOffset := f.record + sentOffset(ranks)
	theirOffset := f.record + readOffset(ranks)
	distance := peer - self // from the sender to the receiver
	if !sending {
		ownOffset, theirOffset = theirOffset, ownOffset
		distance = -distance
	}

	return RouteEnd{
		Index:  kind*(ranks-1) + (distance+ranks)%ranks - 1,
		n:      n,
		peer:   rt.Peer,
		own:    n.own.word(counterOffset(ownOffset, peer, kind)),
		theirs: n.members[peer].segment.word(counterOffset(theirOffset, self, kind)),
	}
}

// Count returns the counter of this end.
func (k *RouteEnd) Count() uint64 { return atomic.LoadUint64(k.own) }

// PeerCount returns the counter of the other end.
func (k *RouteEnd) PeerCount() uint64 { return atomic.LoadUint64(k.theirs) }

// Publish sets the counter of this end, publishes all earlier writes and wakes the peer.
func (k *RouteEnd) Publish(count uint64) {
	atomic.StoreUint64(k.own, count)
	k.n.SharedMemory.WakePeer(k.peer)
}

// CheckPeer returns an error if the peer has abandoned the operation. The peer's application may then
// have reused its buffers, so the data that this rank has just read from them is not valid.
func (k *RouteEnd) CheckPeer() error { return k.n.memberOf(k.peer).checkNotRevoked() }

// SetOutbox announces b, which must be shared, as the memory to which this rank copies the messages
// that peers cannot read in place. Call it before publishing the first such message of an operation.
func (f *Flow) SetOutbox(b *job.Buffer) {
	address := f.n.Address(b, 0)
	*f.n.own.word(f.record + outboxOffset) = address.Segment
	*f.n.own.word(f.record + outboxOffset + wordSize) = address.Offset
}

// Outbox returns the first bytes of the memory that rank has passed to SetOutbox or, in an
// operation on devices, of its staging area.
func (f *Flow) Outbox(rank, bytes int) (mem.Memory, error) {
	if f.onDevices {
		return f.headerOf(rank).devices.area.Slice(0, bytes), nil
	}

	words := f.n.memberOf(rank).segment[f.record+outboxOffset:]
	address := extension.Address{Segment: *words.word(0), Offset: *words.word(wordSize)}
	return f.n.mapMemory(rank, address, bytes)
}
