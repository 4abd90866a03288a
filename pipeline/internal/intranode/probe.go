package intranode

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// probeValue is the value that peers expect to read from a Probe.
const probeValue = 0x52696e676f204343

// A Probe is a word of non-shared memory used to test cross-memory attach.
type Probe struct{ word [8]byte }

// CheckCMA returns nil if this rank can read every peer in g with cross-memory attach. All ranks of
// g must call it, and each must keep p alive on the heap until all calls have returned.
func (p *Probe) CheckCMA(ctx context.Context, g *job.LocalGroup) error {
	binary.LittleEndian.PutUint64(p.word[:], probeValue)
	own := segment(g.SharedMemory.ControlSegment(g.Rank))
	*own.word(probeOffset) = uint64(mem.Bytes(p.word[:]).Address())
	atomic.StoreUint64(own.word(probedOffset), 1)
	g.SharedMemory.Notify()

	for _, rank := range g.Ranks {
		if rank == g.Rank {
			continue
		}

		for reached := false; !reached; {
			var err error
			if reached, err = g.SharedMemory.Await(ctx, rank, probedOffset, 1); err != nil {
				return err
			}
		}

		address := *segment(g.SharedMemory.ControlSegment(rank)).word(probeOffset)
		var got [8]byte
		if err := g.SharedMemory.ReadCMA(got[:], rank, uintptr(address)); err != nil {
			return err
		}
		if got != p.word {
			return fmt.Errorf("%w: read %x from rank %d of the group, want %x", transport.ErrProtocol, got, rank, p.word)
		}
	}
	return nil
}
