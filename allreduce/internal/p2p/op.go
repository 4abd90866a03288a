package p2p

import (
	"math"
	"math/bits"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// Any is the Peer or the Tag of a receive or probe that accepts all values.
const Any = math.MinInt32

// Kind tells what a Message asks for.
type Kind uint8

// The kinds of messages.
const (
	Send     Kind = iota
	Recv          // of exactly the length of Data
	RecvUpTo      // of at most the length of Data, or of at most Limit bytes if Alloc is set
	Probe         // completes when a matching message has arrived, and leaves it for a receive

	// These occur only within the package, and must come last; see op.isRecorded.
	poll     // a Probe that is withdrawn at once, and is not recorded
	stored   // a message from a peer that no receive has taken yet
	farewell // the end of a connection, for which Shutdown waits
)

// A Message is a validated send, receive or probe.
type Message struct {
	Kind      Kind
	Peer, Tag int
	Type      reduce.Type
	Data      mem.Memory

	// Alloc, if not nil, supplies Data once the length of the message is known to be at most Limit bytes.
	Alloc func(n int) mem.Memory
	Limit int

	// The events are as in allreduce.Request, and require Data to be on a GPU.
	WaitEvent, DoneEvent reduce.Event
}

// A Status describes the message that a receive or probe has matched.
type Status struct {
	Source, Tag int
	Type        reduce.Type
	Bytes       int
}

// An op is a Message in progress. Matching sets Peer, Tag and Data of a receive to those of the message.
//
// An op is attached while it belongs to a Transfer. A stored message never is attached, and a buffered send is
// detached when its data has been copied. Each kind of op passes through these lists of its peer:
//
//	send      queued --> announced --> cleared
//	receive   inbox --> toClear --> awaitingData
//	stored    inbox
//
// A send is queued until its first packet is posted, announced until the receiver clears it, and cleared until
// its last data packet is posted. A receive is in the inbox until it matches, in toClear until the clear packet
// is posted, and then awaits its data. The ops of an eager message pass only through the first list. A send to
// this rank itself moves from queued to the inbox.
type op struct {
	Message
	transfer *Transfer
	peer     *peer  // nil for an unmatched receive from any source
	id       uint64 // increases in the order of creation
	turn     uint64 // the place of a stored message in the line of turns.go
	start    observe.Time
	stall    observe.Stall
	answered observe.Time // when a long message became underway; 0 for an eager one

	number    uint64 // of the message in its direction; an estimate until a receive has matched
	size      int    // of the message in bytes
	offset    int    // the bytes before it have been assigned to a packet
	announced bool   // a stored message whose sender waits for a clear packet
	charge    int    // what a stored message takes of the credit, or a buffered send of peer.buffered

	// holds counts the reasons why the op cannot end yet. It ends when the count drops to 0. There is:
	//
	//   - one hold from its creation until its last packet has begun or, for a stored message, until it has been
	//     delivered;
	//   - one while a channel has fragments of it left to post;
	//   - one for each outstanding fragment.
	holds    int
	ready    bool // a send whose data is final, and that no receive of this rank is reading
	matched  bool // a receive that can no longer be withdrawn
	underway bool // the peer has made the matching call, and only the data is missing
	source   *op  // the stored message that a receive has matched

	binding   buffers.Message
	bound     bool
	buffer    []byte        // from opTable.pool, or nil
	device    reduce.Device // of the caller's buffer, or nil
	copied    ticket        // of the latest copy on device
	unflushed bool          // a NIC has written to Data, which is on the GPU

	byReference bool // the data of a cleared message may travel by reference; see reference.go

	inLive, inTransfer node
	inQueue, inIndex   node
	key                int // in a keyedQueue
}

func (o *op) isProbe() bool { return o.Kind == Probe || o.Kind == poll }

// isUnmatched reports whether o is a receive or probe that is still looking for a message.
func (o *op) isUnmatched() bool {
	receives := o.Kind == Recv || o.Kind == RecvUpTo || o.isProbe()
	return receives && !o.matched
}

// isInline reports whether the data of o's message travels with a header.
func (o *op) isInline() bool { return o.size <= MaxBuffered }

// isRecorded reports whether o appears in the flight record.
func (o *op) isRecorded() bool { return o.Kind <= Probe }

// accepts reports whether a receive or probe takes messages with the given tag.
func (m *Message) accepts(tag int) bool { return m.Tag == tag || m.Tag == Any }

// Name returns the name of m in errors and events.
func (m *Message) Name() string { return m.Kind.Name() }

// Name returns the name of such a message in errors and events.
func (k Kind) Name() string {
	switch k {
	case Send:
		return observe.Send
	case Probe, poll:
		return observe.Probe
	default:
		return observe.Recv
	}
}

// describe returns o as the flight recorder shows it.
func (o *op) describe() observe.Operation {
	operation := observe.Operation{
		Stall: o.stall,
		Name:  o.Name(),
		ID:    o.id,
		Seq:   o.number,
		Peer:  o.Peer,
		Bytes: o.Data.Len(),
		Start: o.start,
	}
	if o.Peer == Any {
		operation.Peer = observe.AnyPeer
	}
	return operation
}

// nextNumber returns the number of a new op's message among the messages in its direction, counting from 1. For
// a send, that number is exact. For a receive, it is a guess that assumes that messages match in order, and for
// a receive from any source it is 0.
func (o *op) nextNumber() uint64 {
	p := o.peer
	switch {
	case p == nil:
		return 0
	case o.Kind == Send:
		p.sent++
		return p.sent
	default:
		return p.taken() + uint64(p.inbox.waiting()) + 1
	}
}

// unbind ends the transport's access to the data of o.
func (o *op) unbind() {
	if o.bound {
		o.peer.route.domain.Release(&o.binding)
		o.bound = false
	}
}

// detach reports the outcome of o to the flight recorder and its transfer, unless that has been done.
func (o *op) detach(err error) {
	t := o.transfer
	if t == nil {
		return
	}

	if o.isRecorded() {
		t.logEnd(o, err)
	}
	t.detach(o, err)
}

// A freeList recycles objects. Unlike a sync.Pool, it keeps them across garbage collections.
type freeList[T any] []*T

// maxFree limits what a freeList keeps after a burst.
const maxFree = 4096

func (l *freeList[T]) get() *T {
	last := len(*l) - 1
	if last < 0 {
		return new(T)
	}
	x := (*l)[last]
	*l = (*l)[:last]
	return x
}

func (l *freeList[T]) put(x *T) {
	if len(*l) < maxFree {
		*l = append(*l, x)
	}
}

// A bufferPool recycles the memory of stored and buffered messages.
type bufferPool struct {
	free [maxPooledClass + 1][][]byte // by the binary logarithm of the capacity
	idle int                          // bytes in free
}

const (
	maxPooledClass = 23 // the first power of two above maxUnmatchedData
	maxIdleBytes   = 2 * maxUnmatchedData
)

// get returns n bytes with undefined contents. The result is not nil.
func (p *bufferPool) get(n int) []byte {
	class := bits.Len(uint(max(n, 1) - 1))
	if class > maxPooledClass {
		return make([]byte, n)
	}

	last := len(p.free[class]) - 1
	if last < 0 {
		return make([]byte, n, 1<<class)
	}
	b := p.free[class][last]
	p.free[class] = p.free[class][:last]
	p.idle -= cap(b)
	return b[:n]
}

// put takes back a result of get. b may be nil.
func (p *bufferPool) put(b []byte) {
	if b == nil || cap(b) > 1<<maxPooledClass || p.idle+cap(b) > maxIdleBytes {
		return
	}
	class := bits.Len(uint(cap(b) - 1))
	p.free[class] = append(p.free[class], b)
	p.idle += cap(b)
}
