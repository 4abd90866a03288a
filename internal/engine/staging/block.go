package staging

import (
	"errors"
	"fmt"
	"os"

	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// Sizes in bytes.
const (
	cacheLine = 64
	maxBlock  = mempool.MaxBuffer // the largest Block
)

// alignUp rounds n up to a multiple of unit, which must be a power of two.
func alignUp(n, unit int) int { return (n + unit - 1) &^ (unit - 1) }

// A Block is memory returned by an Allocator.
type Block struct {
	Region transport.MemoryRegion
	Free   func() error // if non-nil, called after Region is closed
}

// Span returns all of a block in host memory.
func (b *Block) Span() Span { return Span{Region: b.Region, Bytes: b.Bytes()} }

// Bytes returns the contents of a block in host memory.
func (b *Block) Bytes() []byte { return b.Region.Memory().Bytes() }

// Close deregisters and frees the block. It does nothing if the block is zero or closed.
func (b *Block) Close() error {
	if b.Region == nil {
		return nil
	}
	err := b.Region.Close()
	if b.Free != nil {
		err = errors.Join(err, b.Free())
	}
	*b = Block{}
	return err
}

// CloseAll closes the blocks and joins their errors.
func CloseAll(blocks []Block) error {
	var errs []error
	for i := range blocks {
		errs = append(errs, blocks[i].Close())
	}
	return errors.Join(errs...)
}

// An Allocator returns a block of at least the given size, registered with the transport if
// possible. The size must not exceed mempool.MaxBuffer.
type Allocator func(bytes int) (Block, error)

// PoolAllocator allocates from pool and registers the memory with tr.
func PoolAllocator(tr transport.Transport, pool *mempool.Pool) Allocator {
	return func(bytes int) (Block, error) {
		buf, err := pool.Get(bytes)
		if err != nil {
			return Block{}, fmt.Errorf("staging: allocate %d bytes of scratch memory: %w", bytes, err)
		}
		region, err := tr.Register(buf.Memory())
		if err != nil {
			buf.Release()
			return Block{}, fmt.Errorf("staging: register scratch memory: %w", err)
		}

		free := func() error {
			buf.Release()
			return nil
		}
		return Block{Region: region, Free: free}, nil
	}
}

// DeviceAllocator allocates on d and, if register is set, registers the memory with tr.
func DeviceAllocator(tr transport.Transport, d reduce.Device, register bool) Allocator {
	return func(bytes int) (Block, error) {
		m, err := d.Alloc(alignUp(bytes, os.Getpagesize())) // a NIC registers whole pages
		if err != nil {
			return Block{}, cause.GPUMemory.Mark(err)
		}
		free := func() error { return d.Free(m) }
		if !register {
			return Block{Region: &Unregistered{M: m}, Free: free}, nil
		}

		region, err := tr.Register(m)
		if err != nil {
			return Block{}, errors.Join(err, free())
		}
		return Block{Region: region, Free: free}, nil
	}
}

// HeapAllocator allocates host memory outside the pool and registers it with TryRegister.
func HeapAllocator(tr transport.Transport) Allocator {
	return func(bytes int) (Block, error) {
		allocation, err := mempool.AllocHuge(bytes)
		if err != nil {
			return Block{}, err
		}
		region, _, err := TryRegister(tr, allocation.Memory())
		if err != nil {
			err = fmt.Errorf("staging: register scratch memory: %w", err)
			return Block{}, errors.Join(err, allocation.Close())
		}
		return Block{Region: region, Free: allocation.Close}, nil
	}
}

// RegisteredHeapAllocator is like HeapAllocator, but fails if the memory cannot be registered.
func RegisteredHeapAllocator(tr transport.Transport) Allocator {
	alloc := HeapAllocator(tr)
	return func(bytes int) (Block, error) {
		block, err := alloc(bytes)
		if unregistered, ok := block.Region.(*Unregistered); ok {
			err = fmt.Errorf("staging: register scratch memory: %w", unregistered.Cause)
			return Block{}, errors.Join(err, block.Close())
		}
		return block, err
	}
}
