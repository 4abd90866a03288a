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

// Slots is scratch memory, cut into equal pieces that hold a sub-chunk each. How long they are may change from run to run.
type Slots struct {
	Alloc  Allocator
	blocks []Block
	size   int
	all    []location
	free   []int16
}

// Block is memory that a Source has made.
type Block struct {
	Region transport.MemoryRegion
	Free   func() error // after the region was closed; nil: there is nothing to do
}

// Allocator makes at least that many bytes of memory, which a transport knows if it can, at most MaxBlock.
type Allocator func(bytes int) (Block, error)

// maxBlock is how long a Block is at most, in bytes.
const maxBlock = mem.MaxSlot

// location is where a slot is.
type location struct {
	region transport.MemoryRegion
	off    int
}

// PoolAllocator makes memory of the pool, and registers it.
func PoolAllocator(tr transport.Transport, pool *mem.Pool) Allocator {
	return func(bytes int) (Block, error) {
		s, err := pool.Get(bytes)
		if err != nil {
			return Block{}, fmt.Errorf("pipeline: scratch memory of %d bytes: %w", bytes, err)
		}
		region, err := tr.Register(s.Memory())
		if err != nil {
			s.Release()
			return Block{}, fmt.Errorf("pipeline: register scratch memory: %w", err)
		}
		return Block{region, func() error { s.Release(); return nil }}, nil
	}
}

// DeviceAllocator makes memory on a device, which the transport knows if it reaches it.
func DeviceAllocator(tr transport.Transport, d reduce.Device, register bool) Allocator {
	return func(bytes int) (Block, error) {
		m, err := d.Alloc((bytes + 4095) &^ 4095) // whole pages can be registered
		if err != nil {
			return Block{}, err
		}
		b := Block{&Unregistered{m}, func() error { return d.Free(m) }}
		if register {
			if b.Region, err = tr.Register(m); err != nil {
				return Block{}, errors.Join(err, d.Free(m))
			}
		}
		return b, nil
	}
}

// HeapAllocator makes memory of no pool, and registers it if that is allowed.
func HeapAllocator(tr transport.Transport) Allocator {
	return func(bytes int) (Block, error) {
		b, err := mem.AllocWith(bytes, mem.AllocOptions{HugePages: true})
		if err != nil {
			return Block{}, err
		}
		region, _, err := TryRegister(tr, b.Memory())
		if err != nil {
			return Block{}, errors.Join(fmt.Errorf("pipeline: register scratch memory: %w", err), b.Close())
		}
		return Block{region, b.Close}, nil
	}
}

// PinnedAllocator prepares what from makes for the copies of a device.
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

// Reset makes want slots of size bytes, all free, or as many as there is memory for. The error says why there are not all.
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

// MaxSlots is how many slots of size bytes can be cut from blocks that have room bytes together.
func MaxSlots(capacity, size int) int {
	size = max(size+63, 64) &^ 63
	block := maxBlock
	for block > capacity {
		block /= 2
	}
	return capacity / max(block, 1) * (block / size)
}

// grow makes blocks until there is room.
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
		for ; err != nil && bytes/2 >= size; b, err = s.Alloc(bytes) { // a shorter piece may still be had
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

// Count is how many slots there are, and Left how many are free.
func (s *Slots) Count() int { return len(s.all) }

// Available is how many slots are free.
func (s *Slots) Available() int { return len(s.free) }

// Take returns a free slot, the most recently used first: it is still in the cache.
func (s *Slots) Take() (int16, bool) {
	if len(s.free) == 0 {
		return 0, false
	}
	i := s.free[len(s.free)-1]
	s.free = s.free[:len(s.free)-1]
	return i, true
}

// Put takes a slot back.
func (s *Slots) Put(i int16) { s.free = append(s.free, i) }

// At is where slot i is.
func (s *Slots) At(i int16) (transport.MemoryRegion, int) { return s.all[i].region, s.all[i].off }

// Memory is n bytes of slot i.
func (s *Slots) Memory(i int16, n int) mem.Memory {
	return s.all[i].region.Memory().Slice(s.all[i].off, n)
}

// Blocks are what the slots are cut from.
func (s *Slots) Blocks() []Block { return s.blocks }

// Close gives the memory back. Regions that a dead transport still holds are closed with it.
func (s *Slots) Close() error {
	var errs []error
	for _, b := range s.blocks {
		errs = append(errs, b.Close())
	}
	s.blocks, s.all, s.free = nil, nil, nil
	return errors.Join(errs...)
}

// Bytes is the memory, if it is the host's.
func (b *Block) Bytes() []byte { return b.Region.Memory().Bytes() }

// Close ends the registration and gives the memory back.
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
