package steps

import (
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
)

// BufferSize is the size in bytes of the longest message of the transport.
const BufferSize = 2 * program.MaxSmall

// maxSending limits the number of pooled buffers that hold data to send. Only one case reaches the limit: a
// rank of a small host that sends to many ranks of a larger host in a Bruck allgather. Waiting for a free
// buffer cannot deadlock then, because those ranks can receive meanwhile.
const maxSending = 96

// MaxBuffers is the number of buffers that an Engine needs at most, if its calls have no more remote peers than a
// full mesh. The pool of a Runner must have room for them.
const MaxBuffers = maxSending + program.MaxMeshRanks

// A pool holds registered buffers of BufferSize bytes.
type pool struct {
	alloc  staging.Allocator
	blocks []staging.Block
	free   []staging.Span
}

// reserve allocates buffers until the pool has the given number.
func (p *pool) reserve(buffers int) error {
	for len(p.blocks) < buffers {
		block, err := p.alloc(BufferSize)
		if err != nil {
			return err
		}

		whole := block.Span()
		p.blocks = append(p.blocks, block)
		p.put(whole.Cut(BufferSize))
	}
	return nil
}

// take returns the free buffer that is most likely to be in the cache.
func (p *pool) take() (staging.Span, error) {
	if len(p.free) == 0 {
		if err := p.reserve(len(p.blocks) + 1); err != nil {
			return staging.Span{}, err
		}
	}

	last := len(p.free) - 1
	b := p.free[last]
	p.free = p.free[:last]
	return b, nil
}

func (p *pool) put(b staging.Span) { p.free = append(p.free, b) }
