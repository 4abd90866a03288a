package lane

import "math/bits"

const (
	// SmallBlock is the size of a small block in bytes. It holds a page of data behind a short header.
	SmallBlock = pageSize + CacheLine
	// smallStride is the distance between small blocks. With a stride of one page, the beginnings of all blocks,
	// which short pieces use, would compete for the same few sets of the cache.
	smallStride = pageSize + 4*CacheLine

	// MaxOwners is the largest number of ranks whose pools exchange blocks.
	MaxOwners = 1 << ownerBits
	// MaxBlocks is the largest number of blocks of one size in a pool.
	MaxBlocks = 1 << indexBits

	pageSize = 4 << 10
)

// A Geometry gives the sizes of the shared memory of lanes and of their pools. It must be the same on all ranks that
// the lanes connect.
type Geometry struct {
	// SlotSize is a result of [SlotSizeFor].
	SlotSize int
	// SmallBlocks and LargeBlocks are the numbers of blocks that each pool owns. One of them may be 0.
	SmallBlocks, LargeBlocks int
	// LargeBlock is the size of a large block in bytes. It is a multiple of 4096.
	LargeBlock int
}

// SlotSizeFor returns the size of a slot in bytes for a group of so many ranks. The slots of a large group are
// smaller, because each rank has lanes to all others.
func SlotSizeFor(ranks int) int {
	const budget = 8 * maxSlotSize
	share := budget >> bits.Len(uint(ranks-1))
	return min(max(share, minSlotSize), maxSlotSize)
}

// EndSize returns the size in bytes of the memory that one end of a lane writes. It is a multiple of 512.
func (g Geometry) EndSize() int { return SlotCount*g.SlotSize + countersSize }

// PoolSize returns the size in bytes of the memory that a pool contributes. It is a multiple of 4096.
func (g Geometry) PoolSize() int {
	small := (g.SmallBlocks*smallStride + pageSize - 1) &^ (pageSize - 1)
	return g.LargeBlocks*g.LargeBlock + small
}
