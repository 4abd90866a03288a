package allreduce_test

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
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

// TestAllToAllVSourceSizes mixes sources that peers read from the eager buffer, from a staging block
// and in place.
func TestAllToAllVSourceSizes(t *testing.T) {
	sizes := []int{0, 3, 20_000, 400_000, 30_000, 100}
	for name, driver := range sorted(drivers()) {
		for _, ranks := range []int{2, 5} {
			exchange := func(ctx context.Context, g *allreduce.Group) error {
				for round := range sizes {
					block := func(from, to int) []byte {
						return bytes.Repeat([]byte{byte(32*round + ranks*from + to)}, sizes[(round+from)%len(sizes)]+to)
					}
					var src, want []byte
					var sendCounts, recvCounts []int
					for peer := range ranks {
						out, in := block(g.Rank(), peer), block(peer, g.Rank())
						src, sendCounts = append(src, out...), append(sendCounts, len(out))
						want, recvCounts = append(want, in...), append(recvCounts, len(in))
					}
					dst := make([]byte, len(want))
					if err := allreduce.AllToAllV(ctx, g, dst, src, sendCounts, recvCounts); err != nil {
						return err
					}
					if !bytes.Equal(dst, want) {
						return fmt.Errorf("round %d: wrong result", round)
					}
				}
				return nil
			}
			t.Run(fmt.Sprintf("%s/P=%d", name, ranks), func(t *testing.T) {
				requireNoErrors(t, runGroup(t, ranks, allreduce.Config{Drivers: []transport.Driver{driver()}}, exchange))
			})
		}
	}
}
