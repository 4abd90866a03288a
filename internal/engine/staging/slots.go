package staging

import (
	"errors"
	"fmt"
	"math"
	"math/bits"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// Slots is scratch memory divided into equal slots of one sub-chunk each. The slot size may change
// between runs.
type Slots struct {
	Alloc  Allocator
	blocks []Block
	size   int
	all    []location
	free   []int16
}

// A Block is memory returned by an Allocator.
type Block struct {
	Region transport.MemoryRegion
	Free   func() error // if non-nil, called after Region is closed
}

// An Allocator returns a block of at least the given size, registered with the transport if
// possible. The size must not exceed mem.MaxSlot.
type Allocator func(bytes int) (Block, error)

// maxBlock is the maximum size of a Block in bytes.
const maxBlock = mem.MaxSlot

// location is the address of a slot.
type location struct {
	region transport.MemoryRegion
	off    int
}

// PoolAllocator allocates from pool and registers the memory with tr.
func PoolAllocator(tr transport.Transport, pool *mem.Pool) Allocator {
	return func(bytes int) (Block, error) {
		s, err := pool.Get(bytes)
		if err != nil {
			return Block{}, fmt.Errorf("staging: allocate %d bytes of scratch memory: %w", bytes, err)
		}
		region, err := tr.Register(s.Memory())
		if err != nil {
			s.Release()
			return Block{}, fmt.Errorf("staging: register scratch memory: %w", err)
		}
		return Block{region, func() error { s.Release(); return nil }}, nil
	}
}

// DeviceAllocator allocates on d and, if register is set, registers the memory with tr.
func DeviceAllocator(tr transport.Transport, d reduce.Device, register bool) Allocator {
	return func(bytes int) (Block, error) {
		m, err := d.Alloc((bytes + 4095) &^ 4095) // registration requires whole pages
		if err != nil {
			return Block{}, err
		}
		b := Block{&Unregistered{M: m}, func() error { return d.Free(m) }}
		if register {
			if b.Region, err = tr.Register(m); err != nil {
				return Block{}, errors.Join(err, d.Free(m))
			}
		}
		return b, nil
	}
}

// HeapAllocator allocates host memory outside the pool and registers it with TryRegister.
func HeapAllocator(tr transport.Transport) Allocator {
	return func(bytes int) (Block, error) {
		b, err := mem.AllocWith(bytes, mem.AllocOptions{HugePages: true})
		if err != nil {
			return Block{}, err
		}
		region, _, err := TryRegister(tr, b.Memory())
		if err != nil {
			return Block{}, errors.Join(fmt.Errorf("staging: register scratch memory: %w", err), b.Close())
		}
		return Block{region, b.Close}, nil
	}
}

// PinnedAllocator wraps alloc to pin its blocks for copies to and from d.
func PinnedAllocator(alloc Allocator, d reduce.Device) Allocator {
	return func(bytes int) (Block, error) {
		b, err := alloc(bytes)
		if err != nil {
			return b, err
		}
		unpin, err := d.RegisterHost(b.Region.Memory())
		if err != nil {
			return Block{}, errors.Join(err, b.Close())
		}
		free := b.Free
		b.Free = func() error { return errors.Join(unpin(), free()) }
		return b, nil
	}
}

// Reset frees all slots and ensures that there are at least want slots of size bytes. If allocation
// fails, it returns the error and provides as many slots as fit.
func (s *Slots) Reset(size, want int) error {
	size, want = max(size+63, 64)&^63, min(want, math.MaxInt16)
	err := s.grow(size, want)
	if size != s.size || len(s.all) < want {
		s.size, s.all = size, s.all[:0]
		for _, b := range s.blocks {
			for off := 0; off+size <= b.Region.Memory().Len() && len(s.all) < want; off += size {
				s.all = append(s.all, location{b.Region, off})
			}
		}
	}
	s.free = s.free[:0]
	for i := range s.all {
		s.free = append(s.free, int16(i))
	}
	return err
}

// MaxSlots returns the number of slots of size bytes that fit in blocks totaling capacity bytes.
func MaxSlots(capacity, size int) int {
	size = max(size+63, 64) &^ 63
	block := maxBlock
	for block > capacity {
		block /= 2
	}
	return capacity / max(block, 1) * (block / size)
}

// grow allocates blocks until they can hold want slots of size bytes.
func (s *Slots) grow(size, want int) error {
	have := 0
	for _, b := range s.blocks {
		have += b.Region.Memory().Len() / size
	}
	for have < want {
		bytes := min(1<<(bits.Len(uint((want-have)*size))-1), maxBlock)
		if bytes < size {
			bytes = 1 << bits.Len(uint(size-1))
		}
		b, err := s.Alloc(bytes)
		for ; err != nil && bytes/2 >= size; b, err = s.Alloc(bytes) { // retry with a smaller block
			bytes /= 2
		}
		if err != nil {
			return err
		}
		s.blocks = append(s.blocks, b)
		have += b.Region.Memory().Len() / size
	}
	return nil
}

// Count returns the total number of slots.
func (s *Slots) Count() int { return len(s.all) }

// Available returns the number of free slots.
func (s *Slots) Available() int { return len(s.free) }

// Take returns the most recently freed slot, which is likely to be cached, or false if none is
// free.
func (s *Slots) Take() (int16, bool) {
	if len(s.free) == 0 {
		return 0, false
	}
	i := s.free[len(s.free)-1]
	s.free = s.free[:len(s.free)-1]
	return i, true
}

// Put frees slot i.
func (s *Slots) Put(i int16) { s.free = append(s.free, i) }

// At returns the region and offset of slot i.
func (s *Slots) At(i int16) (transport.MemoryRegion, int) { return s.all[i].region, s.all[i].off }

// Memory returns the first n bytes of slot i.
func (s *Slots) Memory(i int16, n int) mem.Memory {
	return s.all[i].region.Memory().Slice(s.all[i].off, n)
}

// Blocks returns the underlying blocks.
func (s *Slots) Blocks() []Block { return s.blocks }

// Close releases the memory. Regions still in use by a failed transport are closed with that
// transport.
func (s *Slots) Close() error {
	var errs []error
	for _, b := range s.blocks {
		errs = append(errs, b.Close())
	}
	s.blocks, s.all, s.free = nil, nil, nil
	return errors.Join(errs...)
}

// Bytes returns the contents of a block in host memory.
func (b *Block) Bytes() []byte { return b.Region.Memory().Bytes() }

// Close deregisters and frees the block.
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
