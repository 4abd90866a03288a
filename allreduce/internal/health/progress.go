package health

import (
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/net/wire"
)

// Progress tracks the running operation of a group. Only the goroutine that runs it writes it; any
// goroutine may read it. A collective takes precedence over concurrent point-to-point batches.
type Progress struct {
	// word packs the number of collectives started (bits 9 and up), the kind of the latest one (bits
	// 1 to 8) and isRunning, so that starting or ending a collective takes one atomic store.
	word atomic.Uint64
	// batches is twice the number of completed point-to-point batches, plus 1 while one is running.
	// Batches are counted separately because not all ranks take part in them.
	batches atomic.Uint64
	// batchPeer is one more than the rank that a batch last waited for.
	batchPeer atomic.Int64
	// calls holds the fingerprints of the latest collectives, by sequence number modulo callHistory.
	calls [callHistory]atomic.Pointer[wire.Fingerprint]
}

// callHistory limits how many collectives a rank can be ahead of a stalled peer for their calls to
// be compared.
const callHistory = 64

const isRunning = 1

// Begin marks a collective as running and returns its sequence number, starting at 1.
func (p *Progress) Begin(call *wire.Fingerprint) (seq uint64) {
	seq = p.Begun() + 1
	if slot := &p.calls[seq%callHistory]; slot.Load() != call { // a load is cheaper than a store
		slot.Store(call)
	}
	p.word.Store(seq<<9 | uint64(call.Collective)<<1 | isRunning)
	return seq
}

// Call returns the fingerprint of collective seq, or nil if it has not begun or is too old.
func (p *Progress) Call(seq uint64) *wire.Fingerprint {
	if seq == 0 || seq > p.Begun() {
		return nil
	}
	call := p.calls[seq%callHistory].Load()
	if p.Begun()+1 >= seq+callHistory { // Begin overwrites a slot before it increments the count
		return nil
	}
	return call
}

// End marks the end of the running collective.
func (p *Progress) End() { p.word.Store(p.word.Load() &^ isRunning) }

// Begun returns the number of collectives started.
func (p *Progress) Begun() uint64 { return p.word.Load() >> 9 }

// Latest returns the number of collectives started, and whether the last of them is running.
func (p *Progress) Latest() (seq uint64, running bool) {
	w := p.word.Load()
	return w >> 9, w&isRunning != 0
}

// running returns the sequence number of the running collective, or 0.
func (p *Progress) running() uint64 {
	if w := p.word.Load(); w&isRunning != 0 {
		return w >> 9
	}
	return 0
}

// runningBatch returns the sequence number of the running point-to-point batch, or 0.
func (p *Progress) runningBatch() uint64 {
	if n := p.batches.Load(); n&1 != 0 {
		return n/2 + 1
	}
	return 0
}

// Operation returns the name and sequence number of the running collective or batch, or zero
// values.
func (p *Progress) Operation() (name string, seq uint64) {
	if n := p.runningBatch(); n != 0 && p.running() == 0 {
		return CollectiveName(wire.P2P), n
	}
	return p.name(), p.running()
}

// name returns the name of the running collective, or "".
func (p *Progress) name() string {
	if w := p.word.Load(); w&isRunning != 0 {
		return CollectiveName(uint8(w >> 1))
	}
	return ""
}

// BeginBatch marks the start of a batch of point-to-point operations.
func (p *Progress) BeginBatch() { p.batches.Add(1) }

// EndBatch marks the end of the batch.
func (p *Progress) EndBatch() { p.batches.Add(1) }

// SetBatchPeer records a rank that the running batch is waiting for.
func (p *Progress) SetBatchPeer(rank int) {
	if v := int64(rank) + 1; p.batchPeer.Load() != v {
		p.batchPeer.Store(v)
	}
}

const batchBit = 1 << 63

// id returns the sequence number of the running operation, with batchBit set for a batch, or 0.
func (p *Progress) id() uint64 {
	if n := p.runningBatch(); n != 0 && p.running() == 0 {
		return n | batchBit
	}
	return p.running()
}
