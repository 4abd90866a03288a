package schedule

import (
	"math"
	"slices"
)

// A Layout gives the size of each chunk and its offset in each rank's buffers. Sizes and offsets
// are in bytes, and buffers are contiguous.
type Layout struct {
	Collective  Collective
	Ranks, Root int
	Chunks      int // number of chunks in the plan
	Elem        int // element size in bytes
	Count       int // elements in total, or per block if the collective has blocks
	// BlockEnds holds the end offset of each block if block sizes vary, and is nil otherwise. For
	// AllToAll, BlockEnds describes the source of Rank and RecvBlockEnds its result; the sizes of
	// all other blocks are unknown.
	BlockEnds, RecvBlockEnds []int
	Rank                     int
	// Division is non-nil if some blocks consist of several chunks.
	Division Division
	// Grain, unless it is 0, is a number of elements that chunks do not divide. Grains are counted from the start
	// of the buffer or of each block, so the last one may be short.
	Grain int
}

// Layout returns the layout for count elements of elem bytes each.
func (sch *Schedule) Layout(elem, count int) Layout {
	return Layout{
		Collective: sch.Collective,
		Ranks:      sch.Ranks,
		Root:       sch.Root,
		Chunks:     sch.Chunks,
		Elem:       elem,
		Count:      count,
		Division:   sch.Division,
	}
}

// IsAllToAllV reports whether each pair of ranks has a block of its own size, so that no rank knows all
// sizes.
func (l *Layout) IsAllToAllV() bool { return l.RecvBlockEnds != nil }

// WithElem returns a copy of l with the element size changed to elem bytes. If l has a Grain, each grain becomes
// one element.
func (l Layout) WithElem(elem int) Layout {
	l.BlockEnds = l.rescaled(l.BlockEnds, elem)
	l.RecvBlockEnds = l.rescaled(l.RecvBlockEnds, elem)
	l.Count = l.grains(l.Count)
	l.Elem = elem
	l.Grain = 0
	return l
}

// rescaled returns a copy of ends for [Layout.WithElem], or nil if ends is nil.
func (l *Layout) rescaled(ends []int, elem int) []int {
	scaled := slices.Clone(ends)
	end := 0
	for i := range ends {
		end += l.grains(BlockLen(ends, i)/l.Elem) * elem
		scaled[i] = end
	}
	return scaled
}

// grains returns the number of grains in count elements. Without a Grain, each element is one.
func (l *Layout) grains(count int) int {
	grain := max(l.Grain, 1)
	return (count + grain - 1) / grain
}

// share is like the function share, but keeps the grains whole.
func (l *Layout) share(count, n, i int) (off, length int) {
	if l.Grain == 0 {
		return share(count, n, i)
	}

	first, grains := share(l.grains(count), n, i)
	off = min(first*l.Grain, count)
	return off, min(grains*l.Grain, count-off)
}

// BlockEnds converts per-block element counts to the form used by [Layout.BlockEnds].
func BlockEnds(counts []int, elem int) []int {
	ends := make([]int, len(counts))
	end := 0
	for i, n := range counts {
		end += n * elem
		ends[i] = end
	}
	return ends
}

// Source returns the offset of chunk c in rank's source, and whether the source contains it.
func (l *Layout) Source(rank, c int) (off int, ok bool) {
	return l.at(l.Collective.traits().source, rank, c)
}

// Result returns the offset of chunk c in rank's result, and whether the result contains it.
func (l *Layout) Result(rank, c int) (off int, ok bool) {
	return l.at(l.Collective.traits().result, rank, c)
}

// Locate returns the size of chunk c, and its offsets in rank's source and result. An offset is meaningful only
// if that buffer contains the chunk.
func (l *Layout) Locate(rank, c int) (size, source, result int) {
	if !l.Collective.HasBlocks() { // all buffers are divided alike
		first, count := l.share(l.Count, l.Chunks, c)
		return count * l.Elem, first * l.Elem, first * l.Elem
	}

	source, _ = l.Source(rank, c)
	result, _ = l.Result(rank, c)
	return l.Len(c), source, result
}

// at returns the offset of chunk c in rank's buffer that holds the set s.
func (l *Layout) at(s chunkSet, rank, c int) (off int, ok bool) {
	if l.Division != nil {
		off, _ = l.partOfBlock(c)
		c = l.Division[c].Block
	}
	if !s.holds(c, rank, l.Root, l.Ranks) {
		return 0, false
	}

	switch s {
	case ownChunk:
		return off, true
	case outbound: // ordered by destination
		return l.offset(l.BlockEnds, c%l.Ranks), true
	case inbound: // ordered by origin
		return l.offset(l.RecvBlockEnds, c/l.Ranks), true
	}
	return off + l.offset(l.BlockEnds, c), true
}

// partOfBlock returns the offset of chunk c within its block, and its size. l must have a Division.
func (l *Layout) partOfBlock(c int) (off, size int) {
	part := l.Division[c]
	first, count := l.share(l.wholeLen(part.Block)/l.Elem, part.Count, part.Index)
	return first * l.Elem, count * l.Elem
}

// Offset returns the offset of chunk c in a buffer that contains all chunks. l must have no Division.
func (l *Layout) Offset(c int) int { return l.offset(l.BlockEnds, c) }

// offset returns the offset of the cth chunk or undivided block of a buffer. ends is nil unless the
// buffer consists of blocks of varying sizes.
func (l *Layout) offset(ends []int, c int) int {
	switch {
	case c == 0:
		return 0
	case !l.Collective.HasBlocks():
		first, _ := l.share(l.Count, l.Chunks, c)
		return first * l.Elem
	case ends == nil:
		return c * l.Count * l.Elem
	}
	return ends[c-1]
}

// Len returns the size of chunk c. If the elements do not divide evenly, the first chunks have one
// more element or grain.
func (l *Layout) Len(c int) int {
	if l.Division != nil {
		_, size := l.partOfBlock(c)
		return size
	}
	return l.wholeLen(c)
}

// wholeLen is like Len, but ignores the Division.
func (l *Layout) wholeLen(c int) int {
	switch {
	case !l.Collective.HasBlocks():
		_, count := l.share(l.Count, l.Chunks, c)
		return count * l.Elem
	case l.BlockEnds == nil:
		return l.Count * l.Elem
	case !l.Collective.HasPairBlocks():
		return BlockLen(l.BlockEnds, c)
	}

	// Rank knows only the sizes of the blocks that it sends or receives.
	from, to := c/l.Ranks, c%l.Ranks
	if from == l.Rank {
		return BlockLen(l.BlockEnds, to)
	}
	return BlockLen(l.RecvBlockEnds, from)
}

// BlockLen returns the size of block i, given the end offsets of all blocks.
func BlockLen(ends []int, i int) int {
	if i == 0 {
		return ends[0]
	}
	return ends[i] - ends[i-1]
}

// WholeElements rounds a size down to a whole number of elements, but at least one.
func (l *Layout) WholeElements(bytes int) int { return max(bytes/l.Elem, 1) * l.Elem }

// HasSource reports whether rank has a source buffer, possibly an empty one.
func (l *Layout) HasSource(rank int) bool {
	return l.Collective.traits().source != atRoot || rank == l.Root
}

// HasResult reports whether rank has a result buffer, possibly an empty one.
func (l *Layout) HasResult(rank int) bool {
	return l.Collective.traits().result != atRoot || rank == l.Root
}

// Origin returns the rank whose source contains chunk c. The collective must not be a reduction.
func (l *Layout) Origin(c int) int {
	switch l.Collective.traits().source {
	case ownChunk:
		return l.Division.blockOf(c)
	case outbound:
		return c / l.Ranks
	}
	return l.Root
}

// ResultChunks returns the chunks in rank's result.
func (l *Layout) ResultChunks(rank int) []int {
	if !l.HasResult(rank) {
		return nil
	}

	var chunks []int
	switch l.Collective.traits().result {
	case ownChunk:
		chunks = []int{rank}
		for c := l.Ranks; c < len(l.Division); c++ {
			if l.Division[c].Block == rank {
				chunks = append(chunks, c)
			}
		}
	case inbound:
		for c := rank; c < l.Chunks; c += l.Ranks {
			chunks = append(chunks, c)
		}
	default:
		for c := range l.Chunks {
			chunks = append(chunks, c)
		}
	}
	return chunks
}

// SourceLen returns the size of rank's source, or 0 if it has none.
func (l *Layout) SourceLen(rank int) int { return l.length(l.Collective.traits().source, rank) }

// ResultLen returns the size of rank's result, or 0 if it has none.
func (l *Layout) ResultLen(rank int) int { return l.length(l.Collective.traits().result, rank) }

// length returns the size of rank's buffer that holds the set s.
func (l *Layout) length(s chunkSet, rank int) int {
	switch {
	case s == atRoot && rank != l.Root:
		return 0
	case l.BlockEnds == nil:
		if s == ownChunk || !l.Collective.HasBlocks() {
			return l.Count * l.Elem
		}
		return l.Ranks * l.Count * l.Elem
	case s == ownChunk:
		return BlockLen(l.BlockEnds, rank)
	case s == inbound && l.IsAllToAllV():
		return l.RecvBlockEnds[len(l.RecvBlockEnds)-1]
	}
	return l.BlockEnds[len(l.BlockEnds)-1]
}

// MaxChunkLen returns the size of the largest chunk, or of the largest block if blocks are divided.
func (l *Layout) MaxChunkLen() int {
	if l.BlockEnds == nil {
		return l.wholeLen(0)
	}

	return max(LongestBlock(l.BlockEnds), LongestBlock(l.RecvBlockEnds))
}

// LongestBlock returns the length of the longest of the blocks that end at the given offsets.
func LongestBlock(ends []int) (longest int) {
	start := 0
	for _, end := range ends {
		longest = max(longest, end-start)
		start = end
	}
	return longest
}

// ResultBlockEnds returns the equivalent of BlockEnds for a result that has a block for each rank.
func (l *Layout) ResultBlockEnds() []int {
	if l.IsAllToAllV() {
		return l.RecvBlockEnds
	}
	return l.BlockEnds
}

// TotalLen returns the total size of all chunks or, for AllToAll, of those that one rank sends.
func (l *Layout) TotalLen() int { return l.length(allChunks, 0) }

// MaxSourceLen returns the size of the largest source on any rank. For an AllToAll with varying
// block sizes, where that is unknown, it returns math.MaxInt. All ranks get the same value.
func (l *Layout) MaxSourceLen() int {
	switch {
	case l.Collective.traits().source == ownChunk:
		return l.MaxChunkLen()
	case l.BlockEnds == nil:
		return l.TotalLen()
	case l.Collective.HasPairBlocks():
		return math.MaxInt
	}
	return l.BlockEnds[len(l.BlockEnds)-1]
}
