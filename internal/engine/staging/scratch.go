package staging

import (
	"math"
	"math/bits"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// ScratchBufs is scratch memory divided into equal buffers of one sub-chunk each. The buffer size may change
// between runs. The memory consists of blocks, which are kept until Close and divided anew for each
// size:
//
//	|              block 0              |     block 1     |
//	| buf 0  | buf 1  | buf 2  | unused | buf 3  | buf 4  |
type ScratchBufs struct {
	Alloc  Allocator
	blocks []Block
	size   int        // of a buffer in bytes
	all    []location // by buffer number
	free   []int16    // a stack of buffer numbers
}

// location is the address of a buffer.
type location struct {
	region transport.MemoryRegion
	off    int
}

// maxScratchBufCount is the limit that the type of buffer numbers sets.
const maxScratchBufCount = math.MaxInt16

// scratchBufSize rounds a requested size up, so that no two buffers share a cache line.
func scratchBufSize(requested int) int { return alignUp(max(requested, 1), cacheLine) }

// MaxScratchBufs returns the number of buffers of size bytes that fit in blocks totaling capacity bytes.
func MaxScratchBufs(capacity, size int) int {
	// Count in whole blocks of the largest size that fits, because a buffer cannot span two.
	blockSize := maxBlock
	for blockSize > capacity {
		blockSize /= 2
	}
	blocks := capacity / max(blockSize, 1)
	bufsPerBlock := blockSize / scratchBufSize(size)
	return blocks * bufsPerBlock
}

// Reset frees all buffers and ensures that there are at least want buffers of size bytes. If allocation
// fails, it returns the error and provides as many buffers as fit.
func (s *ScratchBufs) Reset(size, want int) error {
	size = scratchBufSize(size)
	want = min(want, maxScratchBufCount)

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

// ScratchBytes returns the number of bytes that [ScratchBufs.Carve] takes for count buffers of size bytes.
func ScratchBytes(size, count int) int { return count * scratchBufSize(size) }

// Carve is like Reset, but cuts count buffers from memory. s must have no blocks of its own.
func (s *ScratchBufs) Carve(memory *Span, size, count int) {
	s.size = scratchBufSize(size)
	s.all = s.all[:0]
	s.free = s.free[:0]
	for i := range min(count, maxScratchBufCount) {
		buf := memory.Cut(s.size)
		s.all = append(s.all, location{buf.Region, buf.Off})
		s.free = append(s.free, int16(i))
	}
}

// grow allocates blocks until they can hold want buffers of size bytes.
func (s *ScratchBufs) grow(size, want int) error {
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

// allocBlock allocates a block for some of the missing buffers of size bytes, and for at least one.
func (s *ScratchBufs) allocBlock(size, missing int) (Block, error) {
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

// divide divides the blocks into at most limit buffers of size bytes.
func (s *ScratchBufs) divide(size, limit int) {
	s.size = size
	s.all = s.all[:0]
	for _, block := range s.blocks {
		blockSize := block.Region.Memory().Len()
		for off := 0; off+size <= blockSize && len(s.all) < limit; off += size {
			s.all = append(s.all, location{block.Region, off})
		}
	}
}

// Count returns the total number of buffers.
func (s *ScratchBufs) Count() int { return len(s.all) }

// Available returns the number of free buffers.
func (s *ScratchBufs) Available() int { return len(s.free) }

// Take returns the most recently freed buffer, which is likely to be cached, or false if none is
// free.
func (s *ScratchBufs) Take() (int16, bool) {
	if len(s.free) == 0 {
		return 0, false
	}
	top := len(s.free) - 1
	buf := s.free[top]
	s.free = s.free[:top]
	return buf, true
}

// Put frees buffer i.
func (s *ScratchBufs) Put(i int16) { s.free = append(s.free, i) }

// At returns the region and offset of buffer i.
func (s *ScratchBufs) At(i int16) (transport.MemoryRegion, int) { return s.all[i].region, s.all[i].off }

// Memory returns the first n bytes of buffer i.
func (s *ScratchBufs) Memory(i int16, n int) mem.Memory {
	region, off := s.At(i)
	return region.Memory().Slice(off, n)
}

// Bytes returns the size of the allocated memory.
func (s *ScratchBufs) Bytes() int {
	total := 0
	for _, block := range s.blocks {
		total += block.Region.Memory().Len()
	}
	return total
}

// Blocks returns the underlying blocks.
func (s *ScratchBufs) Blocks() []Block { return s.blocks }

// Close releases the memory, which a later Reset allocates again. Regions still in use by a failed
// transport are closed with that transport.
func (s *ScratchBufs) Close() error {
	err := CloseAll(s.blocks)
	s.blocks = nil
	s.all = nil
	s.free = nil
	return err
}
