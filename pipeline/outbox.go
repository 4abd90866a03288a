package pipeline

import (
	"math/bits"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/mem"
)

const (
	// maxOutbox limits the size of an outbox in bytes.
	maxOutbox = maxHostCopy
	// minOutboxCells lets the sender fill one cell while the receiver reads another.
	minOutboxCells = 2
	// maxOutboxCells holds one window of a chunk. More would only evict data from the cache.
	maxOutboxCells = subChunksPerWindow
)

// An outboxLayout divides an outbox into a circular queue of cells for each link. It is the same on
// all local ranks.
type outboxLayout struct{ links, cells, cellSize int }

func newOutboxLayout(p *partition, localRanks int) outboxLayout {
	b := outboxLayout{links: localRanks - 1, cellSize: max(min(p.subChunkSize, p.MaxChunkLen())+63, 64) &^ 63}
	if p.Collective.ReplicatesReduction() { // both inputs and results
		b.links *= 2
	}
	b.cells = min(maxOutbox/b.links/b.cellSize, maxOutboxCells)
	return b
}

// maxOutboxCell returns the size in bytes of the largest sub-chunk that suits an outbox.
func maxOutboxCell(localRanks int) int { return maxOutbox / (2 * (localRanks - 1) * minOutboxCells) }

// size returns the size of the outbox in bytes. It is a power of two, so that the outbox rarely grows.
func (b *outboxLayout) size() int { return 1 << bits.Len(uint(b.links*b.cells*b.cellSize-1)) }

// cell returns n bytes of the cell for the next message of c.
func (b *outboxLayout) cell(c *localChannel, n int) mem.Memory {
	return c.outbox.Slice((c.Index%b.links*b.cells+int(c.next()%uint64(b.cells)))*b.cellSize, n)
}

// openOutbox returns this rank's outbox, which it sets up for the flow on first use.
func (l *loop) openOutbox() (mem.Memory, error) {
	if l.node.OnDevices() {
		return l.node.Outbox(l.program.Rank, l.outbox.size())
	}
	if l.ownOutbox.Len() == 0 {
		b, err := l.hostCopy.Reserve(l.outbox.size(), l.executor.device)
		if err != nil {
			return mem.Memory{}, err
		}
		l.node.SetOutbox(&b)
		l.ownOutbox = b.Memory(0, l.outbox.size())
	}
	return l.ownOutbox, nil
}

// copyToOutbox enqueues the copy or conversion that fills the next cell of c with the message of o,
// which has n bytes.
func (l *loop) copyToOutbox(c *channel, w *window, o *program.Op, off, n int) (err error) {
	if c.local.outbox, err = l.openOutbox(); err != nil {
		return err
	}
	cell, q, wire := l.outbox.cell(c.local, n), l.executor.local, l.job.Wire
	region, regionOff := l.locate(w, o, o.From[0], off, c.subChunk)
	if wire == nil || o.Final {
		return q.Copy(staging.NoID, cell, region.Memory().Slice(regionOff, n))
	}
	input := region.Memory().Slice(regionOff, l.bufferBytes(n))
	if l.executor.canAccess(cell) {
		return q.Convert(staging.NoID, cell, wire.To, input, wire.From, wire.Prescale)
	}
	converted := l.executor.slots.Memory(l.reserved[1], n)
	if err := q.Convert(staging.NoID, converted, wire.To, input, wire.From, wire.Prescale); err != nil {
		return err
	}
	return q.Copy(staging.NoID, cell, converted)
}
