package pipeline

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// TestPartitionCoversChunks checks that sub-chunks cover each chunk exactly, in whole elements.
func TestPartitionCoversChunks(t *testing.T) {
	for _, c := range []struct{ chunks, elem, count, sub int }{
		{1, 4, 0, 64}, {3, 4, 1, 64}, {4, 8, 1000, 100}, {7, 2, 99999, 4096}, {2, 1, 1<<20 + 1, 256 << 10}, {64, 8, 63, 64},
	} {
		l := schedule.Layout{Collective: schedule.AllReduce, Ranks: 2, Chunks: c.chunks, Elem: c.elem, Count: c.count}
		p := newPartition(&l, c.sub)
		for chunk := range c.chunks {
			at := 0
			for w := range p.windows {
				for u := range subChunksPerWindow {
					off, n := p.subChunk(chunk, w, u)
					if n == 0 {
						continue
					}
					if off != at || n%c.elem != 0 || n > max(c.sub, c.elem) {
						t.Fatalf("%+v: sub-chunk %d of window %d is [%d,+%d), want offset %d", c, u, w, off, n, at)
					}
					at += n
				}
			}
			require.Equal(t, l.Len(chunk), at, "%+v: chunk %d", c, chunk)
		}
	}
}
