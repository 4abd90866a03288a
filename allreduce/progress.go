package allreduce

import (
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/wire"
)

// progress tracks the running operation of a group. Only the holder of Group.mu writes it; any
// goroutine may read it.
type progress struct {
	// word packs the number of collectives started (bits 9 and up), the kind of the latest one (bits
	// 1 to 8) and isRunning, so that starting or ending a collective takes one atomic store.
	word atomic.Uint64
	// batches is twice the number of completed point-to-point batches, plus 1 while one is running.
	// Batches are counted separately because not all ranks take part in them.
	batches atomic.Uint64
}

const isRunning = 1

// begin marks a collective as running and returns its sequence number, starting at 1.
func (p *progress) begin(collective uint8) (seq uint64) {
	seq = p.begun() + 1
	p.word.Store(seq<<9 | uint64(collective)<<1 | isRunning)
	return seq
}

func (p *progress) end() { p.word.Store(p.word.Load() &^ isRunning) }

// begun returns the number of collectives started.
func (p *progress) begun() uint64 { return p.word.Load() >> 9 }

// running returns the sequence number of the running collective, or 0.
func (p *progress) running() uint64 {
	if w := p.word.Load(); w&isRunning != 0 {
		return w >> 9
	}
	return 0
}

// runningBatch returns the sequence number of the running point-to-point batch, or 0.
func (p *progress) runningBatch() uint64 {
	if n := p.batches.Load(); n&1 != 0 {
		return n/2 + 1
	}
	return 0
}

// operation returns the name and sequence number of the running collective or batch, or zero
// values.
func (p *progress) operation() (name string, seq uint64) {
	if n := p.runningBatch(); n != 0 {
		return collectiveName(wire.P2P), n
	}
	return p.name(), p.running()
}

// name returns the name of the running collective, or "".
func (p *progress) name() string {
	if w := p.word.Load(); w&isRunning != 0 {
		return collectiveName(uint8(w >> 1))
	}
	return ""
}
