package pipeline

import (
	"math/bits"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

const (
	// subChunksPerWindow is the number of sub-chunks of each chunk in a window. It is large enough to
	// overlap sends with receives and small enough for a window to stay in the cache.
	subChunksPerWindow = 4

	// minSubChunk is the smallest size in bytes at which splitting a chunk to overlap transfer and
	// reduction pays off.
	minSubChunk = 128 << 10

	// maxForwardedBytes limits the total size of a Gather or Scatter window.
	maxForwardedBytes = 32 << 20

	// maxWindowScratch limits the scratch memory that a reduction needs to run one window at depth 1.
	maxWindowScratch = 24 << 20
)

// In a hierarchical flow, the network is idle while the first sub-chunks are collected within the hosts, and
// while the last ones are distributed there. Smaller sub-chunks shorten these periods, so the flow aims for
// hierarchicalSubChunks sub-chunks per shard. But sub-chunks of less than minHierarchicalSubChunk bytes lose
// more to wakeups than they gain. A plan that follows sites is exempt, because siteSubChunk chooses its size.
const (
	hierarchicalSubChunks   = 32
	minHierarchicalSubChunk = 32 << 10
)

// Units of alignment, in bytes.
const (
	cacheLine = 64
	pageSize  = 4096
)

// A partition divides the chunks of a layout into sub-chunks and windows. All chunks have the same
// sub-chunk size, so a shorter chunk ends with a short sub-chunk and then empty ones.
type partition struct {
	*schedule.Layout
	subChunkSize   int // bytes; whole elements in a reduction
	scratchBufSize int // bytes; enough for any sub-chunk
	windows        int // needed to cover the largest chunk
	perWindow      int // sub-chunks of the largest chunk in one window
}

// partitionOf returns the partition of j, with sizes in bytes of its wire datatype. The sub-chunk size is the
// same on all ranks.
func partitionOf(j *job.Job, cfg *Config) partition {
	sched := j.Program.Schedule
	layout := &j.OnWire().Layout
	converts := j.Wire != nil
	if cfg.Coarse {
		return newPartition(layout, coarseSubChunkSize(sched, layout, converts, cfg.SubChunk, max(cfg.Ports, 1)))
	}

	return newPartition(layout, cfg.fineSubChunkSize(sched, layout, converts))
}

// fineSubChunkSize returns the sub-chunk size in bytes without Coarse. converts is set if the job has a wire datatype.
func (c *Config) fineSubChunkSize(sched *schedule.Schedule, layout *schedule.Layout, converts bool) int {
	limit := min(c.subChunkFor(sched), subChunkLimit(sched, layout, converts), c.chainSubChunk(sched, layout))
	if sched.FollowsSites() {
		limit = c.siteSubChunk(sched, layout, limit)
	}
	return subChunkSize(layout, limit)
}

// newPartition returns the partition of layout into sub-chunks of size bytes.
func newPartition(layout *schedule.Layout, size int) partition {
	longestChunk := layout.MaxChunkLen()
	subChunks := ceilDiv(longestChunk, size)
	return partition{
		Layout:         layout,
		subChunkSize:   size,
		scratchBufSize: scratchBufSize(longestChunk, size),
		windows:        ceilDiv(subChunks, subChunksPerWindow),
		perWindow:      min(subChunks, subChunksPerWindow),
	}
}

// longestMessage returns a bound in bytes on the messages of all ranks.
func (p *partition) longestMessage() int {
	if p.IsAllToAllV() {
		return p.subChunkSize
	}
	return min(p.subChunkSize, p.MaxChunkLen())
}

// subChunkOffset returns the offset within its chunk of the sub-chunk at a position of a window.
func (p *partition) subChunkOffset(window, position int) int {
	return (window*subChunksPerWindow + position) * p.subChunkSize
}

// subChunkLen returns the length of chunk's sub-chunk at a position of a window. It is 0 past the end of
// the chunk.
func (p *partition) subChunkLen(chunk, window, position int) int {
	remaining := p.Len(chunk) - p.subChunkOffset(window, position)
	return max(0, min(p.subChunkSize, remaining))
}

// MaxMessageSize returns the size of the largest message that sched sends for a buffer of the given
// size, with element size elem and sub-chunk limit maxSub, in a group without GPUs. A message carries
// at most one sub-chunk. messageCost is as in [Config]. All sizes are in bytes.
func MaxMessageSize(sched *schedule.Schedule, bytes, elem, maxSub, messageCost int) int {
	count := bytes / elem
	if sched.Collective.HasBlocks() {
		count /= sched.Ranks
	}
	layout := sched.Layout(elem, count)

	cfg := Config{SubChunk: maxSub, MessageCost: messageCost}
	return min(layout.MaxChunkLen(), cfg.fineSubChunkSize(sched, &layout, false))
}

// subChunkLimit returns the largest sub-chunk size that suits sched, which is a power of two. converts
// is set if the job has a wire datatype.
func subChunkLimit(sched *schedule.Schedule, layout *schedule.Layout, converts bool) int {
	limit := maxWindowScratch / scratchBufsPerWindow(mostScratchOf(sched, converts))

	if sched.Mixed() {
		limit = min(limit, maxOutboxCell(sched, maxOutbox))
	}
	if sched.Mixed() && sched.Hierarchical() && !sched.FollowsSites() { // see siteSubChunk
		shardSize := layout.TotalLen() / sched.Shards()
		limit = min(limit, max(shardSize/hierarchicalSubChunks, minHierarchicalSubChunk))
	}
	return floorPowerOfTwo(limit)
}

// scratchBufsPerWindow returns the number of scratch buffers, at least 1, that a reduction needs at
// depth 1. A window holds its sub-chunks of each partial result. It also needs a scratch buffer to
// receive from each peer, and one to convert an input for each.
func scratchBufsPerWindow(scratch schedule.Scratch) int {
	return max(1, subChunksPerWindow*scratch.Chunks+2*scratch.Peers)
}

// scratchOf returns the scratch space that sched needs for partial results. It returns zero if they can be kept
// in the result buffer. They cannot in these cases:
//
//   - converts is set, so they have a wire datatype.
//   - The collective is a ReduceScatter, whose result holds only one block.
//   - It is a hierarchical Reduce, in which ranks without a result buffer hold several partial results.
//   - staged is set and the plan follows sites. A program.Staged keeps even finished results in scratch
//     buffers, and they can pile up there if one site is far ahead of another.
func scratchOf(sched *schedule.Schedule, converts, staged bool) schedule.Scratch {
	reducesToRoot := sched.Hierarchical() && sched.Collective.Rooted() && sched.Collective.Reduces()
	if converts || sched.Collective.ReducesBlocks() || reducesToRoot || (staged && sched.FollowsSites()) {
		return sched.Scratch()
	}
	return schedule.Scratch{}
}

// mostScratchOf is like scratchOf, but always assumes a staged program. It serves to choose the sub-chunk size,
// which must be the same on all ranks, although a rank does not know whether its peers run staged programs.
func mostScratchOf(sched *schedule.Schedule, converts bool) schedule.Scratch {
	return scratchOf(sched, converts, true)
}

// subChunkSize returns the sub-chunk size in bytes, which is the same on all ranks. It aims for one
// window per chunk, within the bounds minSubChunk and maxSize, and rounds down to whole elements.
func subChunkSize(layout *schedule.Layout, maxSize int) int {
	collective := layout.Collective
	if collective.Rooted() && collective.HasBlocks() {
		maxSize = min(maxSize, maxForwardedSubChunk(layout.Ranks))
	}

	size := maxSize
	if !layout.IsAllToAllV() { // in an AllToAllV, the ranks do not agree on MaxChunkLen
		size = ceilDiv(layout.MaxChunkLen(), subChunksPerWindow)
		size = max(size, minSubChunk)
		size = min(alignUp(size, pageSize), maxSize)
	}
	return wholeElements(layout, size)
}

// maxForwardedSubChunk returns the largest sub-chunk size in bytes of a Gather or Scatter, in which a
// rank may forward half of all blocks.
func maxForwardedSubChunk(ranks int) int { return maxForwardedBytes / (subChunksPerWindow * ranks) }

// wholeElements rounds a sub-chunk size down to whole elements. If one element is larger than size, the result
// depends on the collective. A reduction cannot split an element, so its sub-chunks are one element long. Other
// collectives keep the size, and split the element.
func wholeElements(layout *schedule.Layout, size int) int {
	if layout.Elem > size && !layout.Collective.Reduces() {
		return size
	}
	return layout.WholeElements(size)
}

// scratchBufSize returns the size in bytes of a scratch buffer for messages of up to longest bytes. It rounds
// up to the next power of two, but to at most limit. Calls of similar sizes thus get the same size, and need
// not divide the scratch memory anew.
func scratchBufSize(longest, limit int) int {
	rounded := 1 << bits.Len(uint(longest))
	return min(limit, max(pageSize, rounded))
}

// ceilDiv returns a/b, rounded up.
func ceilDiv(a, b int) int { return (a + b - 1) / b }

// floorPowerOfTwo rounds n, which must be positive, down to a power of two.
func floorPowerOfTwo(n int) int { return 1 << (bits.Len(uint(n)) - 1) }

// alignUp rounds n up to a multiple of unit, which must be a power of two.
func alignUp(n, unit int) int { return (n + unit - 1) &^ (unit - 1) }
