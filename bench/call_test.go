package bench

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestCallLayout checks that in-place calls alias the rank's own chunk, as allreduce requires. A
// rank that has no input or no output gets an empty buffer.
func TestCallLayout(t *testing.T) {
	const ranks, root, blockLen = 3, 1, 80
	world := newFakeWorld(ranks)
	for rank := range ranks {
		g := fakeGroup{world, rank}
		a, err := newArena(g, Registered, nil)
		require.NoError(t, err)

		for _, collective := range schedule.Collectives() {
			p := &point{
				definition: Operation(collective.String()).definition(),
				ranks:      ranks,
				root:       root,
				typ:        reduce.Int32,
				op:         reduce.Sum,
				count:      blockLen / 4,
			}
			outOfPlace, err := newCall(g, a, p, false)
			require.NoError(t, err)
			inPlace, err := newCall(g, a, p, true)
			require.NoError(t, err)

			separate, shared := outOfPlace.request, inPlace.request
			assert.False(t, mem.Overlap(separate.Src, separate.Dst), collective)
			assert.Equal(t, separate.Src.Len(), shared.Src.Len(), collective)
			assert.Equal(t, separate.Dst.Len(), shared.Dst.Len(), collective)
			assert.Equal(t, !collective.HasPairBlocks(), p.hasInPlaceVariant(), collective)

			aliased := shared.Src.Len() > 0 && shared.Dst.Len() > 0 && !collective.HasPairBlocks()
			assert.Equal(t, aliased, inPlace.aliased, "%v on rank %d", collective, rank)
			assert.Equal(t, aliased, mem.Overlap(shared.Src, shared.Dst), "%v on rank %d", collective, rank)
			if aliased {
				assertBlockAt(t, shared.Src, shared.Dst, blockLen*rank)
			}
		}
		require.NoError(t, a.Close())
	}
}

// assertBlockAt checks that a and b are identical or that the shorter one is at offset in the longer one.
func assertBlockAt(t *testing.T, a, b mem.Memory, offset int) {
	t.Helper()
	long, short := a, b
	if a.Len() < b.Len() {
		long, short = b, a
	}
	if long.Len() == short.Len() {
		offset = 0
	}

	got, ok := mem.Contains(long, short)
	assert.True(t, ok, "the block of %d bytes is outside the buffer of %d", short.Len(), long.Len())
	assert.Equal(t, offset, got)
}
