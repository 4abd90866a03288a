// Package record keeps the log of a group's operations.
package record

import (
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
)

// A Log tracks the running operation of a group. Only the goroutine that runs it writes it; any
// goroutine may read it. A collective takes precedence over concurrent waits for messages.
type Log struct {
	// word packs the state of the latest collective, so that starting or ending one takes a single store:
	//
	//	bits 1 to 63  its sequence number, which is the number of collectives started
	//	bit 0         set while it is running
	word uint64
	// A message wait is a period in which callers wait for sends or receives. messageWaits is twice the
	// number of completed ones, plus 1 during one. They are counted separately because not all ranks
	// take part.
	messageWaits atomic.Uint64
	// messagePeer is one more than the rank of the latest message wait, so that zero means none.
	messagePeer atomic.Int64
	messageSeq  uint64 // the number of its message; see SetMessage

	digest uint64

	// calls describes the latest collectives, by sequence number modulo callHistory.
	calls [callHistory]pastCall
}

// A pastCall is a fingerprint whose fields can be read while they are being replaced.
type pastCall struct {
	kind       atomic.Pointer[wire.Fingerprint]
	bytes      uint64
	countsHash uint64
}

// callHistory limits how many collectives a rank can be ahead of a stalled peer for their calls to
// be compared.
const callHistory = 64

// The layout of Log.word.
const (
	runningBit = 1
	seqShift   = 1
)

// Begin marks a collective as running and returns its sequence number, starting at 1. Its fingerprint is kind,
// which must never change, with the given lengths.
//
// Readers only take samples, so the stores need not be fences. Each would cost as much as a tenth of a small call.
func (p *Log) Begin(kind *wire.Fingerprint, bytes uint64, countsHash uint32) (seq uint64) {
	seq = p.Begun() + 1
	call := &p.calls[seq%callHistory]
	if call.kind.Load() != kind {
		call.kind.Store(kind)
	}
	storeIfChanged(&call.bytes, bytes)
	storeIfChanged(&call.countsHash, uint64(countsHash))

	lane.StoreRelease(&p.word, seq<<seqShift|runningBit)
	return seq
}

func storeIfChanged(word *uint64, value uint64) {
	if atomic.LoadUint64(word) != value {
		lane.StoreRelease(word, value)
	}
}

// End marks the end of the running collective.
func (p *Log) End() { lane.StoreRelease(&p.word, atomic.LoadUint64(&p.word)&^runningBit) }

// Begun returns the number of collectives started.
func (p *Log) Begun() uint64 { return atomic.LoadUint64(&p.word) >> seqShift }

// Latest returns the number of collectives started, and whether the last of them is running.
func (p *Log) Latest() (seq uint64, running bool) {
	word := atomic.LoadUint64(&p.word)
	return word >> seqShift, word&runningBit != 0
}

// Running returns the sequence number of the running collective, or 0.
func (p *Log) Running() uint64 {
	if seq, running := p.Latest(); running {
		return seq
	}
	return 0
}

// Name returns the name of the running collective, or "".
func (p *Log) Name() string {
	if call := p.Call(p.Running()); call != nil {
		return CallName(call)
	}
	return ""
}

// Call returns a copy of the fingerprint of collective seq, or nil if it has not begun or is too old.
func (p *Log) Call(seq uint64) *wire.Fingerprint {
	if seq == 0 || seq > p.Begun() {
		return nil
	}

	call := &p.calls[seq%callHistory]
	f := *call.kind.Load()
	f.Seq = seq
	f.Bytes = atomic.LoadUint64(&call.bytes)
	f.CountsHash = uint32(atomic.LoadUint64(&call.countsHash))

	// Check only after the loads that the entry has not been reused. Begin overwrites one before it
	// increments the count, so the next collective may already have done that.
	next := p.Begun() + 1
	if next >= seq+callHistory {
		return nil
	}
	return &f
}

// BeginMessageWait marks the start of a period in which callers wait for messages.
func (p *Log) BeginMessageWait() { p.messageWaits.Add(1) }

// EndMessageWait marks the end of that period.
func (p *Log) EndMessageWait() { p.messageWaits.Add(1) }

// MessageWait returns the sequence number of the current message wait. It returns 0 if there is none, or
// if a collective is running.
func (p *Log) MessageWait() uint64 {
	if n := p.messageWaits.Load(); n%2 == 1 && p.Running() == 0 {
		return n/2 + 1
	}
	return 0
}

// SetMessage records the message that the current message wait is for: its peer and its number in the flight
// record. They are -1 and 0 if it may come from any rank.
func (p *Log) SetMessage(rank int, seq uint64) {
	storeIfChanged(&p.messageSeq, seq)

	value := int64(rank) + 1
	if p.messagePeer.Load() != value { // a load is cheaper than a store
		p.messagePeer.Store(value)
	}
}

// MessagePeer returns the latest rank of SetMessage, or -1.
func (p *Log) MessagePeer() int { return int(p.messagePeer.Load() - 1) }

// Operation returns the name and sequence number of the running collective or of the awaited message, or
// zero values.
func (p *Log) Operation() (name string, seq uint64) {
	if p.MessageWait() != 0 {
		return messagesName, atomic.LoadUint64(&p.messageSeq)
	}
	return p.Name(), p.Running()
}

// ID identifies the operation that Operation describes.
func (p *Log) ID() OperationID {
	return OperationID{collective: p.Running(), messageWait: p.MessageWait()}
}

// An OperationID holds the sequence number of a collective or of a message wait. It is zero for no
// operation.
type OperationID struct{ collective, messageWait uint64 }

// digestFactor is odd, so that no earlier call drops out of the digest.
const digestFactor = 0x9e3779b97f4a7c15

// AddToDigest appends the call whose wire.Fingerprint has the given hash.
func (p *Log) AddToDigest(hash uint64) { p.digest = p.digest*digestFactor + hash }

// Digest returns a hash of all collectives. The caller holds the lock under which they run.
func (p *Log) Digest() uint64 { return p.digest }
