package schedule

import "slices"

// A Division describes blocks that consist of several chunks, so that their parts can take different
// routes. It has an entry for each chunk. With P ranks, chunk r < P is the first part of block r, and
// the chunks from P on are further parts. In the nil Division, each block is one chunk.
type Division []Part

// A Part locates a chunk within a block.
type Part struct {
	Block int
	Index int // of the part, from 0 to Count-1
	Count int // of the block's parts, whose lengths differ by at most one element
}

// Divide returns the Division in which chunk ranks+i is a part of block extra[i]. The elements of
// extra must be less than ranks.
func Divide(ranks int, extra []int) Division {
	if len(extra) == 0 {
		return nil
	}

	d := make(Division, ranks+len(extra))
	counts := make([]int, ranks)
	for chunk := range d {
		block := chunk
		if chunk >= ranks {
			block = extra[chunk-ranks]
		}
		d[chunk] = Part{Block: block, Index: counts[block]}
		counts[block]++
	}

	for chunk := range d {
		d[chunk].Count = counts[d[chunk].Block]
	}
	return d
}

// Extra returns the argument of [Divide] that produces d.
func (d Division) Extra(ranks int) []int {
	var extra []int
	for _, part := range d[min(ranks, len(d)):] {
		extra = append(extra, part.Block)
	}
	return extra
}

// valid reports whether d is a result of [Divide].
func (d Division) valid(ranks int) bool {
	extra := d.Extra(ranks)
	outOfRange := func(block int) bool { return block < 0 || block >= ranks }
	return !slices.ContainsFunc(extra, outOfRange) && slices.Equal(d, Divide(ranks, extra))
}

// blockOf returns the block that contains chunk.
func (d Division) blockOf(chunk int) int {
	if d == nil {
		return chunk
	}
	return d[chunk].Block
}

// share returns the offset and the length of the ith of n nearly equal parts of count elements. The
// first parts have one more element than the others.
func share(count, n, i int) (off, length int) {
	if n == 1 { // saves small calls a division
		return 0, count
	}

	length, extra := count/n, count%n
	off = i*length + min(i, extra)
	if i < extra {
		length++
	}
	return off, length
}
