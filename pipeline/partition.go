package pipeline

import (
	"math/bits"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// subChunksPerWindow is the number of sub-chunks of each chunk in a window. It is large enough to
// overlap sends with receives and small enough for a window to stay in the cache.
const subChunksPerWindow = 4

// minSubChunk is the smallest size in bytes at which splitting a chunk to overlap transfer and
// reduction pays off.
const minSubChunk = 128 << 10

// maxForwardedBytes limits the total size of a Gather or Scatter window.
const maxForwardedBytes = 32 << 20

// A partition divides the chunks of a layout into sub-chunks and windows.
type partition struct {
	*schedule.Layout
	subChunkSize int // bytes; whole elements in a reduction
	slotSize     int // bytes; enough for any sub-chunk
	windows      int
	perWindow    int // sub-chunks of the largest chunk in one window
}

// maxWindowScratch limits the slot memory that a reduction needs to run one window at depth 1.
const maxWindowScratch = 24 << 20

// A hierarchical flow cannot hide the local work on its first and last messages. It aims for
// hierarchicalSubChunks sub-chunks per shard, of at least minHierarchicalSubChunk bytes. Smaller
// ones lose more to wakeups than they gain.
const (
	hierarchicalSubChunks   = 32
	minHierarchicalSubChunk = 32 << 10
)

// scratchOf returns the scratch space of sched if it cannot work in the result buffer.
func scratchOf(sched *schedule.Schedule, converts bool) schedule.Scratch {
	if converts || sched.Collective.ReducesBlocks() {
		return sched.Scratch()
	}
	return schedule.Scratch{}
}

// partitionOf returns the partition of j in its wire datatype. It is the same on all ranks.
func partitionOf(j *Job, maxSub int) partition {
	l := &j.OnWire().Layout
	return newPartition(l, min(maxSub, subChunkLimit(j.Program.Schedule, l, j.Wire != nil)))
}

// subChunkLimit returns the largest sub-chunk size that suits sched, which is a power of two.
func subChunkLimit(sched *schedule.Schedule, l *schedule.Layout, converts bool) int {
	s := scratchOf(sched, converts)
	limit := maxWindowScratch / max(1, subChunksPerWindow*s.Chunks+2*s.Peers)
	if sched.Mixed() {
		shards := sched.Shards()
		limit = min(limit, maxOutboxCell(shards), max(l.TotalLen()/shards/hierarchicalSubChunks, minHierarchicalSubChunk))
	}
	return 1 << (bits.Len(uint(limit)) - 1)
}

func newPartition(l *schedule.Layout, maxSub int) partition {
	p := partition{Layout: l, subChunkSize: subChunkSize(l, maxSub)}
	n := (l.MaxChunkLen() + p.subChunkSize - 1) / p.subChunkSize
	p.windows, p.perWindow = (n+subChunksPerWindow-1)/subChunksPerWindow, min(n, subChunksPerWindow)
	p.slotSize = slotSize(l.MaxChunkLen(), p.subChunkSize)
	return p
}

// slotSize returns a slot size of at most limit for messages of up to longest bytes. It rounds up
// to a power of two because every change of size repartitions the slots.
func slotSize(longest, limit int) int { return min(limit, max(4096, 1<<bits.Len(uint(longest)))) }

// subChunkSize returns the sub-chunk size in bytes, which is the same on all ranks. It aims for one
// window per chunk, within the bounds minSubChunk and maxSub, and rounds down to whole elements.
// An element larger than that is split if it is only moved, and is one sub-chunk if it is reduced.
func subChunkSize(l *schedule.Layout, maxSub int) int {
	if l.Collective.Rooted() && l.Collective.HasBlocks() { // a rank may forward half of all blocks
		maxSub = min(maxSub, maxForwardedBytes/(subChunksPerWindow*l.Ranks))
	}
	sub := maxSub
	if !l.Collective.HasPairBlocks() || l.BlockEnds == nil { // in an AllToAllV no rank knows all lengths
		sub = max((l.MaxChunkLen()+subChunksPerWindow-1)/subChunksPerWindow, min(minSubChunk, maxSub))
		sub = min((sub+4095)&^4095, maxSub)
	}
	if l.Elem > sub && !l.Collective.Reduces() {
		return sub
	}
	return l.WholeElements(sub)
}

// subChunk returns the offset and length within chunk of sub-chunk u of window w. The length is 0
// past the end of the chunk.
func (p *partition) subChunk(chunk, w, u int) (off, n int) {
	off = (w*subChunksPerWindow + u) * p.subChunkSize
	return off, max(0, min(p.subChunkSize, p.Len(chunk)-off))
}

// MaxMessageSize returns the size of the largest message that sched sends for a buffer of the given
// size, with element size elem and sub-chunk limit maxSub. All sizes are in bytes.
func MaxMessageSize(sched *schedule.Schedule, bytes, elem, maxSub int) int {
	count := bytes / elem
	if sched.Collective.HasBlocks() {
		count /= sched.Ranks
	}
	l := sched.Layout(elem, count)
	return min(l.MaxChunkLen(), subChunkSize(&l, min(maxSub, subChunkLimit(sched, &l, false))))
}
