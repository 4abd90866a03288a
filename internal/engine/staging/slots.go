package staging

import (
	"math"
	"math/bits"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// Slots is scratch memory divided into equal slots of one sub-chunk each. The slot size may change
// between runs. The memory consists of blocks, which are kept until Close and divided anew for each
// size:
//
//	|              block 0              |     block 1     |
//	| slot 0 | slot 1 | slot 2 | unused | slot 3 | slot 4 |
type Slots struct {
	Alloc  Allocator
	blocks []Block
	size   int        // of a slot in bytes
	all    []location // by slot number
	free   []int16    // a stack of slot numbers
}

// location is the address of a slot.
type location struct {
	region transport.MemoryRegion
	off    int
}

// maxSlotCount is the limit that the type of slot numbers sets.
const maxSlotCount = math.MaxInt16

// slotSize rounds a requested size up, so that no two slots share a cache line.
func slotSize(requested int) int { return alignUp(max(requested, 1), cacheLine) }

// MaxSlots returns the number of slots of size bytes that fit in blocks totaling capacity bytes.
func MaxSlots(capacity, size int) int {
	// Count in whole blocks of the largest size that fits, because a slot cannot span two.
	blockSize := maxBlock
	for blockSize > capacity {
		blockSize /= 2
	}
	blocks := capacity / max(blockSize, 1)
	slotsPerBlock := blockSize / slotSize(size)
	return blocks * slotsPerBlock
}

// Reset frees all slots and ensures that there are at least want slots of size bytes. If allocation
// fails, it returns the error and provides as many slots as fit.
func (s *Slots) Reset(size, want int) error {
	size = slotSize(size)
	want = min(want, maxSlotCount)

	// Even after an error, divide the blocks that there are. The caller may make do with them.
	allocErr := s.grow(size, want)
	if size != s.size || len(s.all) < want {
		s.divide(size, want)
	}

	s.free = s.free[:0]
	for i := range s.all {
		s.free = append(s.free, int16(i))
	}
	return allocErr
}

// SlotBytes returns the number of bytes that [Slots.Carve] takes for count slots of size bytes.
func SlotBytes(size, count int) int { return count * slotSize(size) }

// Carve is like Reset, but cuts count slots from memory. s must have no blocks of its own.
func (s *Slots) Carve(memory *Span, size, count int) {
	s.size = slotSize(size)
	s.all = s.all[:0]
	s.free = s.free[:0]
	for i := range min(count, maxSlotCount) {
		slot := memory.Cut(s.size)
		s.all = append(s.all, location{slot.Region, slot.Off})
		s.free = append(s.free, int16(i))
	}
}

// grow allocates blocks until they can hold want slots of size bytes.
func (s *Slots) grow(size, want int) error {
	have := 0
	for _, block := range s.blocks {
		have += block.Region.Memory().Len() / size
	}

	for have < want {
		block, err := s.allocBlock(size, want-have)
		if err != nil {
			return err
		}
		s.blocks = append(s.blocks, block)
		have += block.Region.Memory().Len() / size
	}
	return nil
}

// allocBlock allocates a block for some of the missing slots of size bytes, and for at least one.
func (s *Slots) allocBlock(size, missing int) (Block, error) {
	// Block sizes are powers of two. Round down if possible, and leave the rest to the next block.
	bytes := min(floorPowerOfTwo(missing*size), maxBlock)
	if bytes < size {
		bytes = ceilPowerOfTwo(size)
	}

	// If memory is short, a smaller block may still be available.
	for {
		block, err := s.Alloc(bytes)
		if err == nil || bytes/2 < size {
			return block, err
		}
		bytes /= 2
	}
}

func floorPowerOfTwo(n int) int { return 1 << (bits.Len(uint(n)) - 1) }

func ceilPowerOfTwo(n int) int { return 1 << bits.Len(uint(n-1)) }

// divide divides the blocks into at most limit slots of size bytes.
func (s *Slots) divide(size, limit int) {
	s.size = size
	s.all = s.all[:0]
	for _, block := range s.blocks {
		blockSize := block.Region.Memory().Len()
		for off := 0; off+size <= blockSize && len(s.all) < limit; off += size {
			s.all = append(s.all, location{block.Region, off})
		}
	}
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
	top := len(s.free) - 1
	slot := s.free[top]
	s.free = s.free[:top]
	return slot, true
}

// Put frees slot i.
func (s *Slots) Put(i int16) { s.free = append(s.free, i) }

// At returns the region and offset of slot i.
func (s *Slots) At(i int16) (transport.MemoryRegion, int) { return s.all[i].region, s.all[i].off }

// Memory returns the first n bytes of slot i.
func (s *Slots) Memory(i int16, n int) mem.Memory {
	region, off := s.At(i)
	return region.Memory().Slice(off, n)
}

// Bytes returns the size of the allocated memory.
func (s *Slots) Bytes() int {
	total := 0
	for _, block := range s.blocks {
		total += block.Region.Memory().Len()
	}
	return total
}

// Blocks returns the underlying blocks.
func (s *Slots) Blocks() []Block { return s.blocks }

// Close releases the memory, which a later Reset allocates again. Regions still in use by a failed
// transport are closed with that transport.
func (s *Slots) Close() error {
	err := CloseAll(s.blocks)
	s.blocks = nil
	s.all = nil
	s.free = nil
	return err
}
