package lane

import (
	"sync"
	"sync/atomic"
	"time"
)

// counters is the shared state of one end, apart from its slots.
type counters struct {
	// consumed has a pair of cache lines to itself. The peer times its loads of this word (see distance.go), which
	// would always hit the cache if it polled a word nearby.
	consumed uint64
	_        [2*CacheLine - 8]byte
	// given holds, by slot, the block that the reader has given in return for an exchangeable one.
	given [SlotCount]blockID
	// permit is for the loans of this end. It has its own cache lines too, which the peer touches only to cancel it.
	permit permit
}

const countersSize = maxSlotSize

// A Lane is one end of the connection between two ranks. It is not safe for concurrent use.
type Lane struct {
	out, in   slots
	sent      uint64 // slots published so far
	received  uint64 // slots consumed so far; a private copy of own.consumed
	own, peer *counters
	maxInline int
	// peerConsumed is &peer.consumed. Evaluating that expression would touch the counter, to check peer for nil, and a
	// timed load of the counter would then always hit the cache.
	peerConsumed *uint64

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

// makeRoom is kept out of line, so that HasRoom can be inlined.
//
//go:noinline
func (l *Lane) makeRoom() bool {
	l.reclaim()
	return l.sent-l.reclaimed < SlotCount
}

// reclaim takes back the slots and blocks that the peer has consumed.
func (l *Lane) reclaim() {
	l.acknowledged = atomic.LoadUint64(l.peerConsumed)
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
func (l *Lane) RoomAt() uint64 { return max(l.sent+1, SlotCount) - SlotCount }

// Sent returns the number of slots that this end has published. The peer has read them all once its counter has
// reached that value.
func (l *Lane) Sent() uint64 { return l.sent }

// MaxInline returns the most bytes that a slot of l can hold.
func (l *Lane) MaxInline() int { return l.maxInline }

// Send is SendInline without a note. Handling the note would be a measurable part of a short collective.
func (l *Lane) Send(label uint64, data []byte) {
	if len(data) > l.maxInline {
		panic(errTooLong) //nolint:forbidigo // a programmer error, which would corrupt the next slot
	}

	number := l.sent
	fill(l.out.at(number), 0, data, label, minState(number)|uint64(len(data)), l.later())
	l.sent = number + 1
}

const errTooLong = "lane: inline piece does not fit in its slot"

// SendInline sends note followed by data in one slot. Together they have at most MaxInline bytes, and note has at
// most MaxNote. It has no effect if reading data faults.
func (l *Lane) SendInline(label uint64, note, data []byte) {
	s := l.out.at(l.sent)
	if len(note) > 0 {
		copy(s.data[:MaxNote], note)
	}

	length := len(note) + len(data)
	if length > l.maxInline {
		panic(errTooLong) //nolint:forbidigo // a programmer error, which would corrupt the next slot
	}
	fill(s, len(note), data, label, minState(l.sent)|uint64(length), l.later())
	l.sent++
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
	if len(note) > 0 {
		copy(s.data[:MaxNote], note)
	}
	s.setBlockRef(b.id, b.length)
	l.publish(s, label, state)

	l.pool.unsent--
	if l.pool.unsent == 0 {
		l.pool.finishSend()
	}
}

// SendLoan sends loan, and returns its copy in the slot. The copy is valid until SlotCount further slots have been sent.
// A lane can have only one outstanding loan whose Share is offered.
func (l *Lane) SendLoan(label uint64, loan *Loan) *Loan {
	if loan.Share.Offered {
		l.own.permit.renew()
	}

	s := l.out.at(l.sent)
	*s.Loan() = *loan
	l.publish(s, label, uint64(Lent)<<formShift)
	return s.Loan()
}

// publish passes s, the next slot, to the reader. state lacks only the pass.
func (l *Lane) publish(s *Slot, label, state uint64) {
	fill(s, 0, nil, label, minState(l.sent)|state, l.later())
	l.sent++
}

// later returns the slot that a send prefetches for writing, so that a later send need not wait for its cache lines.
// Prefetching the very next slot would be useless, because the reader is about to poll it and would take the lines back.
func (l *Lane) later() *Slot { return l.out.at(l.sent + 2) }

// Peek returns the next slot, or nil if the peer has not published it.
func (l *Lane) Peek() *Slot {
	s := l.in.at(l.received)
	if atomic.LoadUint64(&s.state) < minState(l.received) {
		return nil
	}
	return s
}

// Poll is like Peek, but tries up to the given number of times; see [PollsPerMicrosecond]. expected is the length in bytes of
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

// PollData is like Poll for a piece without a note, whose label and length the caller knows. It returns the data of that
// piece, or nil if the next slot is not published or holds anything else.
func (l *Lane) PollData(polls int, label uint64, length int) []byte {
	s := l.in.at(l.received)
	if length > l.maxInline {
		if poll(&s.state, minState(l.received), nil, polls) && s.Label == label && s.Form() == Staged {
			if data := l.Piece(s); len(data) == length {
				return data
			}
		}
		return nil
	}

	data := s.data[:length]
	want := minState(l.received) | uint64(length)
	if poll(&s.state, minState(l.received), s.data[firstLineData:max(length, firstLineData)], polls) && s.state == want && s.Label == label {
		return data
	}
	return nil
}

// PollWord reports whether *word reaches least within so many attempts, which are like those of [Lane.Poll].
func PollWord(word *uint64, least uint64, polls int) bool { return poll(word, least, nil, polls) }

// PollsPerMicrosecond returns the number of attempts of [Lane.Poll] that take about a microsecond. The pause between
// them differs fortyfold between CPUs.
var PollsPerMicrosecond = sync.OnceValue(func() int {
	const polls = 128
	var word uint64
	least := time.Hour
	for range 3 {
		start := time.Now()
		poll(&word, 1, nil, polls)
		least = min(least, time.Since(start))
	}
	return max(int(polls*time.Microsecond/max(least, polls*time.Nanosecond)), 8)
})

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
	if l.in.at(l.received).state&exchangeable != 0 {
		l.exchange()
	}

	l.received++
	StoreRelease(&l.own.consumed, l.received)
}

// exchange tells the sender which block it gets back for the piece in the next slot.
func (l *Lane) exchange() {
	id, _ := l.in.at(l.received).blockRef()
	l.own.given[l.received%SlotCount] = l.pool.exchange(id)
}

// IsFar reports whether the peer shares no cache with this CPU. It returns false if that is unknown. n is the
// number of bytes that the caller is about to send. IsFar adds them up, and measures again after every
// sampleInterval bytes.
func (l *Lane) IsFar(n int) bool {
	l.distance.untilSample -= n
	if l.distance.untilSample <= 0 {
		l.sampleDistance()
	}
	return l.distance.isFar() && !l.pool.crowded
}

func (l *Lane) sampleDistance() {
	if p := l.pool; p.clock != nil && !p.crowded {
		l.distance.sample(p.clock, l.peerConsumed, &l.acknowledged)
	}
}
