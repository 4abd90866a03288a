package allreduce_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestScanOnSharedBuffers covers the path that requires Alloc memory on every rank, which the
// differential test rarely takes.
func TestScanOnSharedBuffers(t *testing.T) {
	const n = 100_003
	scan := func(ctx context.Context, g *allreduce.Group) error {
		x, err := allreduce.Alloc[float32](g, 2*n)
		if err != nil {
			return err
		}
		src, want := x[:n], make([]float32, n)
		for _, dst := range [][]float32{x[n:], src} {
			for i := range src {
				src[i], want[i] = float32(i+2*g.Rank()), float32(i+g.Rank())
			}
			if err := allreduce.Scan(ctx, g, dst, src, reduce.Avg); err != nil {
				return err
			}
			if !slices.Equal(dst, want) {
				return fmt.Errorf("wrong result (in place: %t)", &dst[0] == &src[0])
			}
		}
		return allreduce.Free(g, x)
	}
	for name, configure := range sorted(topologies()) {
		for _, ranks := range []int{2, 5} {
			t.Run(fmt.Sprintf("%s/P=%d", name, ranks), func(t *testing.T) {
				requireNoErrors(t, runRanks(t, configure(ranks, allreduce.Config{}), scan))
			})
		}
	}
}
