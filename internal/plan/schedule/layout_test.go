package schedule

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestLayout checks that chunks fill each rank's buffers in order and without gaps.
func TestLayout(t *testing.T) {
	const elem = 4
	rng := testenv.Rand(t)
	for _, c := range Collectives() {
		for n := 1; n <= 9; n++ {
			count := rng.IntN(40)
			blockCounts := make([]int, n)
			for i := range blockCounts {
				blockCounts[i] = rng.IntN(5)
			}
			chunks := (&Plan{Collective: c, Ranks: n}).blockChunks()
			if !c.HasBlocks() {
				chunks = 1 + rng.IntN(2*n)
			}

			equal := Layout{Collective: c, Ranks: n, Root: n / 2, Chunks: chunks, Elem: elem, Count: count}
			checkContiguous(t, &equal)

			if c.HasBlocks() && !c.HasPairBlocks() {
				uneven := equal
				uneven.BlockEnds = BlockEnds(blockCounts, elem)
				checkContiguous(t, &uneven)
				assert.Equal(t, elem*slices.Max(blockCounts), uneven.MaxChunkLen())
			}
		}
	}
}

// TestUnevenAllToAllLayout checks the layout of rank 1 of 3, which sends 1, 2 and 3 elements and
// receives 4, 2 and 5. It sends chunks 3, 4 and 5 and receives chunks 1, 4 and 7.
func TestUnevenAllToAllLayout(t *testing.T) {
	const rank, elem = 1, 2
	l := Layout{
		Collective:    AllToAll,
		Ranks:         3,
		Chunks:        9,
		Elem:          elem,
		Rank:          rank,
		BlockEnds:     BlockEnds([]int{1, 2, 3}, elem),
		RecvBlockEnds: BlockEnds([]int{4, 2, 5}, elem),
	}

	const absent = -1
	offsetOrAbsent := func(off int, ok bool) int {
		if !ok {
			return absent
		}
		return off
	}
	for _, want := range []struct{ chunk, size, source, result int }{
		{chunk: 3, size: 2, source: 0, result: absent},
		{chunk: 4, size: 4, source: 2, result: 8},
		{chunk: 5, size: 6, source: 6, result: absent},
		{chunk: 1, size: 8, source: absent, result: 0},
		{chunk: 7, size: 10, source: absent, result: 12},
	} {
		assert.Equal(t, want.size, l.Len(want.chunk), "chunk %d", want.chunk)
		assert.Equal(t, want.source, offsetOrAbsent(l.Source(rank, want.chunk)), "chunk %d", want.chunk)
		assert.Equal(t, want.result, offsetOrAbsent(l.Result(rank, want.chunk)), "chunk %d", want.chunk)
	}

	assert.Equal(t, 12, l.SourceLen(rank))
	assert.Equal(t, 22, l.ResultLen(rank))
	assert.Equal(t, 10, l.MaxChunkLen())
}

// TestChunkOwnership checks the chunks in each source and result, for three ranks with root 1. The
// sources of the ranks are to the left of ">", and their results to the right.
func TestChunkOwnership(t *testing.T) {
	for c, want := range map[Collective]string{
		AllReduce:     "012 012 012 > 012 012 012",
		ReduceScatter: "012 012 012 > 0 1 2",
		AllGather:     "0 1 2 > 012 012 012",
		Broadcast:     "- 012 - > 012 012 012",
		Reduce:        "012 012 012 > - 012 -",
		Gather:        "0 1 2 > - 012 -",
		Scatter:       "- 012 - > 0 1 2",
		AllToAll:      "012 345 678 > 036 147 258",
		Scan:          "012 012 012 > 012 012 012",
	} {
		chunks := (&Plan{Collective: c, Ranks: 3}).blockChunks()
		l := Layout{Collective: c, Ranks: 3, Root: 1, Chunks: chunks, Elem: 1, Count: 3}
		got := chunksByRank(&l, l.Source) + " > " + chunksByRank(&l, l.Result)
		assert.Equal(t, want, got, "%v", c)
	}
}

// A locator is [Layout.Source] or [Layout.Result].
type locator func(rank, chunk int) (off int, ok bool)

// chunksByRank lists the chunks in a buffer as one word per rank, or "-" for a rank that has none.
func chunksByRank(l *Layout, locate locator) string {
	var words []string
	for rank := range l.Ranks {
		word := ""
		for c := range l.Chunks {
			if _, ok := locate(rank, c); ok {
				word += strconv.Itoa(c)
			}
		}
		if word == "" {
			word = "-"
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

// checkContiguous checks both buffers of all ranks.
func checkContiguous(t *testing.T, l *Layout) {
	t.Helper()
	for rank := range l.Ranks {
		checkBuffer(t, l, rank, l.Source, l.SourceLen(rank))
		checkBuffer(t, l, rank, l.Result, l.ResultLen(rank))
		assert.LessOrEqual(t, l.SourceLen(rank), l.MaxSourceLen())

		for c := range l.Chunks {
			size, source, result := l.Locate(rank, c)
			assert.Equal(t, l.Len(c), size)
			if want, ok := l.Source(rank, c); ok {
				assert.Equal(t, want, source)
			}
			if want, ok := l.Result(rank, c); ok {
				assert.Equal(t, want, result)
			}
		}
	}
}

// checkBuffer checks that each chunk starts where the previous one ends, and that they add up to size.
func checkBuffer(t *testing.T, l *Layout, rank int, locate locator, size int) {
	t.Helper()
	end := 0
	for c := range l.Chunks {
		if off, ok := locate(rank, c); ok {
			assert.Equal(t, end, off, "%+v: chunk %d of rank %d", *l, c, rank)
			end += l.Len(c)
		}
	}
	assert.Equal(t, size, end, "%+v: the buffer of rank %d", *l, rank)
}
