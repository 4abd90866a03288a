package schedule

import (
	"math"
	"slices"
)

// Layout says how long the chunks of a collective's array are, and where they lie in the buffers of each rank. All figures are
// bytes; buffers have no gaps.
type Layout struct {
	Collective  Collective
	Ranks, Root int
	Chunks      int // the plan's
	Elem        int // of an element
	Count       int // elements of the array or, where ranks have blocks, of a block
	// BlockEnds says where the blocks of a buffer end that holds all, where they differ in length; nil: they do not. Of an AllToAll, Blocks
	// is for the source and Inbound for the result of Rank, which knows no other blocks.
	BlockEnds, RecvBlockEnds []int
	Rank                     int
}

// Layout returns the layout of r's array.
func (r *Schedule) Layout(elem, count int) Layout {
	return Layout{Collective: r.Collective, Ranks: r.Ranks, Root: r.Root, Chunks: r.Chunks, Elem: elem, Count: count}
}

// WithElem is the same layout for elements of another size in bytes.
func (l Layout) WithElem(elem int) Layout {
	for _, ends := range []*[]int{&l.BlockEnds, &l.RecvBlockEnds} {
		if *ends != nil {
			*ends = slices.Clone(*ends)
			for i := range *ends {
				(*ends)[i] = (*ends)[i] / l.Elem * elem
			}
		}
	}
	l.Elem = elem
	return l
}

// BlockEnds is what Layout.Blocks takes for blocks of these numbers of elements.
func BlockEnds(counts []int, elem int) []int {
	ends, at := make([]int, len(counts)), 0
	for i, n := range counts {
		at += n * elem
		ends[i] = at
	}
	return ends
}

// Source is where chunk c begins in the source of a rank, if that has it.
func (l *Layout) Source(rank, c int) (off int, ok bool) {
	return l.at(l.Collective.traits().source, rank, c)
}

// Result is where chunk c begins in the result of a rank, if that has it.
func (l *Layout) Result(rank, c int) (off int, ok bool) {
	return l.at(l.Collective.traits().result, rank, c)
}

func (l *Layout) at(p chunkSet, rank, c int) (off int, ok bool) {
	if !p.holds(c, rank, l.Root, l.Ranks) {
		return 0, false
	}
	switch p {
	case ownChunk:
		return 0, true
	case outbound:
		return l.offset(l.BlockEnds, c%l.Ranks), true
	case inbound:
		return l.offset(l.RecvBlockEnds, c/l.Ranks), true
	}
	return l.offset(l.BlockEnds, c), true
}

// Offset is where chunk c begins in a buffer that has all.
func (l *Layout) Offset(c int) int { return l.offset(l.BlockEnds, c) }

// offset is where chunk c begins among all.
func (l *Layout) offset(ends []int, c int) int {
	switch {
	case !l.Collective.HasBlocks():
		each, extra := l.Count/l.Chunks, l.Count%l.Chunks
		return (c*each + min(c, extra)) * l.Elem
	case ends == nil:
		return c * l.Count * l.Elem
	case c == 0:
		return 0
	}
	return ends[c-1]
}

// Len is the length of chunk c: what an array of Count elements is cut into differs by at most one element, the longer ones first.
func (l *Layout) Len(c int) int {
	pairs := l.Collective.HasPairBlocks()
	switch {
	case !l.Collective.HasBlocks():
		if c < l.Count%l.Chunks {
			return (l.Count/l.Chunks + 1) * l.Elem
		}
		return l.Count / l.Chunks * l.Elem
	case l.BlockEnds == nil:
		return l.Count * l.Elem
	case pairs && c/l.Ranks != l.Rank:
		from := c / l.Ranks
		return l.RecvBlockEnds[from] - l.offset(l.RecvBlockEnds, from)
	case pairs:
		c %= l.Ranks
	}
	return l.BlockEnds[c] - l.offset(l.BlockEnds, c)
}

// HasSource reports whether a rank has a source, and HasResult whether it has a result, if perhaps one without elements.
func (l *Layout) HasSource(rank int) bool {
	return l.Collective.traits().source != atRoot || rank == l.Root
}

// HasResult reports whether a rank has a result.
func (l *Layout) HasResult(rank int) bool {
	return l.Collective.traits().result != atRoot || rank == l.Root
}

// Origin is the rank whose source has chunk c, of a collective that adds nothing.
func (l *Layout) Origin(c int) int {
	switch l.Collective.traits().source {
	case ownChunk:
		return c
	case outbound:
		return c / l.Ranks
	}
	return l.Root
}

// SourceRange says that a rank's source has the chunks from lo to hi-1.
func (l *Layout) SourceRange(rank int) (lo, hi int) {
	switch {
	case !l.HasSource(rank):
		return 0, 0
	case l.Collective.traits().source == ownChunk:
		return rank, rank + 1
	case l.Collective.HasPairBlocks():
		return rank * l.Ranks, (rank + 1) * l.Ranks
	}
	return 0, l.Chunks
}

// ResultChunks lists the chunks of a rank's result.
func (l *Layout) ResultChunks(rank int) (chunks []int) {
	switch l.Collective.traits().result {
	case ownChunk:
		return []int{rank}
	case inbound:
		for c := rank; c < l.Chunks; c += l.Ranks {
			chunks = append(chunks, c)
		}
		return chunks
	}
	for c := 0; c < l.Chunks && l.HasResult(rank); c++ {
		chunks = append(chunks, c)
	}
	return chunks
}

// SourceChunks is how many chunks the largest source has. Chunk c is number c%Rows of those.
func (l *Layout) SourceChunks() int {
	switch {
	case l.Collective.traits().source == ownChunk:
		return 1
	case l.Collective.HasPairBlocks():
		return l.Ranks
	}
	return l.Chunks
}

// SourceLen is the length of a rank's source, and ResultLen that of its result: 0 where it has none.
func (l *Layout) SourceLen(rank int) int {
	return l.length(l.Collective.traits().source, rank, l.BlockEnds)
}

// ResultLen is the length of a rank's result.
func (l *Layout) ResultLen(rank int) int {
	return l.length(l.Collective.traits().result, rank, l.RecvBlockEnds)
}

func (l *Layout) length(p chunkSet, rank int, ends []int) int {
	switch {
	case p == atRoot && rank != l.Root:
		return 0
	case !l.Collective.HasBlocks():
		return l.Count * l.Elem
	case p == ownChunk:
		return l.Len(rank)
	case ends == nil && l.BlockEnds == nil:
		return l.Ranks * l.Count * l.Elem
	case ends == nil:
		ends = l.BlockEnds
	}
	return ends[len(ends)-1]
}

// MaxChunkLen is the length of the longest chunk.
func (l *Layout) MaxChunkLen() (longest int) {
	if l.BlockEnds == nil {
		return l.Len(0)
	}
	for _, ends := range [][]int{l.BlockEnds, l.RecvBlockEnds} {
		for i, end := range ends {
			longest = max(longest, end-l.offset(ends, i))
		}
	}
	return longest
}

// TotalLen is the length of the array; of pairs, that of what a rank sends.
func (l *Layout) TotalLen() int { return l.length(allChunks, 0, nil) }

// MaxSourceLen is the length of the longest source of any rank, alike on all; more than any if a rank does not know that.
func (l *Layout) MaxSourceLen() int {
	switch r := l.Collective.traits(); {
	case r.source == ownChunk:
		return l.MaxChunkLen()
	case l.BlockEnds == nil:
		return l.TotalLen()
	case l.Collective.HasPairBlocks():
		return math.MaxInt
	}
	return l.BlockEnds[len(l.BlockEnds)-1]
}
