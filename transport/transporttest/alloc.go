package transporttest

import (
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// DefaultAlloc is the default for Config.Alloc. It allocates host memory on the Go heap, and pinned
// memory if the system permits.
func DefaultAlloc(kind mem.Kind, n int) (m mem.Memory, free func() error, err error) {
	switch kind {
	case mem.Host:
		leaveToCollector := func() error { return nil }
		return mem.Bytes(make([]byte, n)), leaveToCollector, nil
	case mem.Pinned:
		return pinned(n)
	}
	return mem.Memory{}, nil, fmt.Errorf("%w: %v memory", transport.ErrNotSupported, kind)
}

func pinned(n int) (m mem.Memory, free func() error, err error) {
	block, err := mem.Alloc(n)
	if err != nil {
		return mem.Memory{}, nil, err
	}
	if err := block.Pin(); err != nil {
		return mem.Memory{}, nil, errors.Join(err, block.Close())
	}
	return block.Memory(), block.Close, nil
}
