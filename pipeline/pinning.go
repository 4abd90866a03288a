package pipeline

import (
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline/internal/steps"
	"github.com/ringo-ccl/ringo/transport"
)

// CheckPinning returns an error if tr cannot register the buffers of small calls with so many peers and
// one scratch buffer of the largest sub-chunk, usually because of the locked memory limit. It lets a
// caller reject a transport before it creates a Runner.
//
// With GPUs, it deliberately checks for more memory than [Runner.Connect] needs. A later collective on host
// buffers needs a scratch buffer of the full size (4 MiB by default), and by then it is too late to switch to
// another transport.
func CheckPinning(tr transport.Transport, cfg Config, peers int) error {
	if !tr.Caps().PinsMemory {
		return nil
	}

	// One more buffer covers the fingerprints.
	buffers := (reservedBuffers(peers) + 1) * steps.BufferSize
	scratch := mempool.BufferSize(cfg.MaxSubChunk())

	block, err := mem.Alloc(buffers + scratch)
	if err != nil {
		return err
	}
	region, err := tr.Register(block.Memory())
	if err != nil {
		return errors.Join(fmt.Errorf("pipeline: register scratch memory: %w", err), block.Close())
	}
	return errors.Join(region.Close(), block.Close())
}
