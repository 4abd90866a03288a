package lane

import (
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/sys/prefetch"
)

// counters is what one end tells the other about the slots that it has read.
type counters struct {
	// consumed has a pair of cache lines to itself. The peer times its loads of this word (see distance.go), which
	// would always hit the cache if it polled a word nearby.
	consumed uint64
	_        [2*CacheLine - 8]byte
	// given holds, by slot, the block that the reader has given in return for an exchangeable one.
	given [SlotCount]blockID
}

const countersSize = maxSlotSize

// A Lane is one end of the connection between two ranks. It is not safe for concurrent use.
type Lane struct {
	out, in   slots
	sent      uint64 // slots published so far
	received  uint64 // slots consumed so far; a private copy of own.consumed
	own, peer *counters
	maxInline int

	// acknowledged is the value that peer.consumed had when it was last read. The peer keeps writing its counter, so
	// reading it usually misses the cache. This end therefore reads it again only when it needs slots or blocks.
	acknowledged uint64
	reclaimed    uint64 // slots that can be reused: they are acknowledged, and hold no block

	pool     *Pool
	holding  int               // number of blocks in held
	held     [SlotCount]*block // by slot; nil unless the slot is staged and not reclaimed
	distance distance
}

// HasRoom reports whether l has a free slot, which each of the methods that send requires.
func (l *Lane) HasRoom() bool { return l.sent-l.reclaimed < SlotCount || l.makeRoom() }

func (l *Lane) makeRoom() bool {
	l.reclaim()
	return l.sent-l.reclaimed < SlotCount
}

// reclaim takes back the slots and blocks that the peer has consumed.
func (l *Lane) reclaim() {
	l.acknowledged = atomic.LoadUint64(&l.peer.consumed)
	consumed := min(l.acknowledged, l.sent) // in case the peer is faulty

	for number := l.reclaimed; number < consumed && l.holding > 0; number++ {
		i := number % SlotCount
		if b := l.held[i]; b != nil {
			l.held[i] = nil
			l.holding--
			l.pool.release(b, &l.peer.given[i])
		}
	}
	l.reclaimed = max(l.reclaimed, consumed)
}

// RoomAt returns the value of the peer's counter at which a full lane has room again.
func (l *Lane) RoomAt() uint64 { return l.sent - SlotCount + 1 }

// Sent returns the number of slots that this end has published. The peer has read them all once its counter has
// reached that value.
func (l *Lane) Sent() uint64 { return l.sent }

// MaxInline returns the most bytes that a slot of l can hold.
func (l *Lane) MaxInline() int { return l.maxInline }

// SendInline sends note followed by data in one slot. Together they have at most MaxInline bytes, and note has at
// most MaxNote. It has no effect if reading data faults.
func (l *Lane) SendInline(label uint64, note, data []byte) {
	s := l.out.at(l.sent)
	length := len(note) + len(data)

	// The reader is polling the first cache line. Write that line last and all at once, or the reader would take it
	// away between the stores.
	if length > firstLineData {
		split := firstLineData - len(note)
		copy(s.data[firstLineData:l.maxInline], data[split:])
		data = data[:split]
	}
	copy(s.data[len(note):], data)
	if len(note) > 0 {
		copy(s.data[:], note)
	}
	l.publish(s, label, uint64(Inline)<<formShift|uint64(length))
}

// SendStaged sends note, which has at most MaxNote bytes, and the piece that was staged last in the pool of l.
func (l *Lane) SendStaged(label uint64, note []byte) {
	b := l.pool.staged
	l.held[l.sent%SlotCount] = b
	l.holding++

	state := uint64(Staged)<<formShift | uint64(len(note))
	if b.exchangeable {
		state |= exchangeable
	}
	s := l.out.at(l.sent)
	copy(s.data[:MaxNote], note)
	s.setBlockRef(b.id, b.length)
	l.publish(s, label, state)
}

// SendLoan sends loan, and returns its copy in the slot. The copy is valid until SlotCount further slots have been sent.
func (l *Lane) SendLoan(label uint64, loan *Loan) *Loan {
	s := l.out.at(l.sent)
	*s.Loan() = *loan
	l.publish(s, label, uint64(Lent)<<formShift)
	return s.Loan()
}

// publish passes s, the next slot, to the reader. state lacks only the pass.
func (l *Lane) publish(s *Slot, label, state uint64) {
	s.Label = label
	StoreRelease(&s.state, minState(l.sent)|state)
	l.sent++

	// Prefetch the slot after the next one for writing, so that a later send need not wait for its cache lines.
	// Prefetching the next slot would be useless, because the reader is about to poll it and would take the lines back.
	prefetch.WritePair(&l.out.at(l.sent + 1).state)
}

// Peek returns the next slot, or nil if the peer has not published it.
func (l *Lane) Peek() *Slot {
	s := l.in.at(l.received)
	if atomic.LoadUint64(&s.state) < minState(l.received) {
		return nil
	}
	return s
}

// Poll is like Peek, but tries up to the given number of times, about 20 ns apart. expected is the length in bytes of
// the piece that the caller expects. If that is inline, Poll keeps prefetching its cache lines, so that they are
// transferred in parallel with the first.
func (l *Lane) Poll(polls, expected int) *Slot {
	s := l.in.at(l.received)
	var rest []byte
	if expected > firstLineData && expected <= l.maxInline {
		rest = s.data[firstLineData:expected]
	}

	if !poll(&s.state, minState(l.received), rest, polls) {
		return nil
	}
	return s
}

// Awaited describes the word that announces the next slot: its byte offset in the memory of the peer's end, and the
// value that it will reach or exceed.
func (l *Lane) Awaited() (offset int, value uint64) {
	return int(l.received%SlotCount) * int(l.in.size), minState(l.received)
}

// CounterOffset returns the byte offset of the counter of consumed slots in the memory of an end.
func (l *Lane) CounterOffset() int { return SlotCount * int(l.in.size) }

// Piece returns the data of s, the next slot, whose form is [Staged]. It returns nil if s names no valid block.
func (l *Lane) Piece(s *Slot) []byte { return l.pool.bytes(s.blockRef()) }

// Consume returns the next slot, which must be published, to the sender. The sender may at once overwrite the slot and
// its piece.
func (l *Lane) Consume() {
	if s := l.in.at(l.received); s.state&exchangeable != 0 {
		id, _ := s.blockRef()
		l.own.given[l.received%SlotCount] = l.pool.exchange(id)
	}

	l.received++
	StoreRelease(&l.own.consumed, l.received)
}

// IsFar reports whether the peer shares no cache with this CPU. It returns false if that is unknown. n is the
// number of bytes that the caller is about to send. IsFar adds them up, and measures again after every
// sampleInterval bytes.
func (l *Lane) IsFar(n int) bool {
	p := l.pool
	if p.clock == nil || p.crowded {
		return false
	}

	l.distance.update(p.clock, &l.peer.consumed, &l.acknowledged, n)
	return l.distance.isFar()
}
