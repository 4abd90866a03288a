package schedule

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestLayout checks that chunks fill each rank's buffers in order and without gaps.
func TestLayout(t *testing.T) {
	rng := testenv.Rand(t)
	for _, c := range Collectives() {
		for n := 1; n <= 9; n++ {
			count, counts := rng.IntN(40), make([]int, n)
			for i := range counts {
				counts[i] = rng.IntN(5)
			}
			chunks := blocks(c, n)
			if !c.HasBlocks() {
				chunks = 1 + rng.IntN(2*n)
			}
			equal := Layout{Collective: c, Ranks: n, Root: n / 2, Chunks: chunks, Elem: 4, Count: count}
			checkContiguous(t, &equal)
			if c.HasBlocks() && !c.HasPairBlocks() {
				uneven := equal
				uneven.BlockEnds = BlockEnds(counts, 4)
				checkContiguous(t, &uneven)
				assert.Equal(t, 4*slices.Max(counts), uneven.MaxChunkLen())
			}
		}
	}
	// Rank 1 of 3 sends 1, 2 and 3 elements and receives 4, 2 and 5.
	l := Layout{
		Collective: AllToAll, Ranks: 3, Chunks: 9, Elem: 2, Rank: 1,
		BlockEnds: BlockEnds([]int{1, 2, 3}, 2), RecvBlockEnds: BlockEnds([]int{4, 2, 5}, 2),
	}
	for _, want := range []struct{ chunk, n, source, result int }{
		{3, 2, 0, -1}, {4, 4, 2, 8}, {5, 6, 6, -1}, {1, 8, -1, 0}, {7, 10, -1, 12},
	} {
		place := func(off int, ok bool) int {
			if !ok {
				return -1
			}
			return off
		}
		assert.Equal(t, []int{want.n, want.source, want.result}, []int{l.Len(want.chunk),
			place(l.Source(1, want.chunk)), place(l.Result(1, want.chunk))}, "chunk %d", want.chunk)
	}
	assert.Equal(t, []int{12, 22, 10}, []int{l.SourceLen(1), l.ResultLen(1), l.MaxChunkLen()})
}

// TestChunkOwnership checks the chunks in each source and result, for three ranks with root 1.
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
		l := Layout{Collective: c, Ranks: 3, Root: 1, Chunks: blocks(c, 3), Elem: 1, Count: 3}
		var got []string
		for _, buffer := range []func(rank, c int) (int, bool){l.Source, l.Result} {
			for rank := range 3 {
				chunks := ""
				for i := range l.Chunks {
					if _, ok := buffer(rank, i); ok {
						chunks += strconv.Itoa(i)
					}
				}
				got = append(got, cmp.Or(chunks, "-"))
			}
		}
		assert.Equal(t, want, strings.Join(slices.Insert(got, 3, ">"), " "), "%v", c)
	}
}

// checkContiguous checks both buffers of all ranks.
func checkContiguous(t *testing.T, l *Layout) {
	t.Helper()
	for rank := range l.Ranks {
		for _, b := range []struct {
			at    func(rank, c int) (int, bool)
			bytes int
		}{{l.Source, l.SourceLen(rank)}, {l.Result, l.ResultLen(rank)}} {
			end := 0
			for c := range l.Chunks {
				if off, ok := b.at(rank, c); ok {
					assert.Equal(t, end, off, "%+v: chunk %d of rank %d", *l, c, rank)
					end += l.Len(c)
				}
			}
			assert.Equal(t, b.bytes, end, "%+v: the buffer of rank %d", *l, rank)
		}
		assert.LessOrEqual(t, l.SourceLen(rank), l.MaxSourceLen())
	}
}
