package allreduce_test

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestScanOnSharedBuffers covers the path that requires Alloc memory on every rank, which the
// differential test rarely takes.
func TestScanOnSharedBuffers(t *testing.T) {
	testenv.Long(t)
	for name, configure := range sorted(topologies()) {
		for _, ranks := range []int{2, 5} {
			t.Run(fmt.Sprintf("%s/P=%d", name, ranks), func(t *testing.T) {
				requireNoErrors(t, runRanks(t, configure(ranks, allreduce.Config{}), checkScanOnSharedBuffers))
			})
		}
	}
}

func checkScanOnSharedBuffers(ctx context.Context, g *allreduce.Group) error {
	const n = 100_003
	x, err := allreduce.Alloc[float32](g, 2*n)
	if err != nil {
		return err
	}

	src := x[:n]
	want := make([]float32, n)
	for _, inPlace := range []bool{false, true} {
		dst := x[n:]
		if inPlace {
			dst = src
		}

		// The average of i, i+2, ..., i+2×rank is i+rank.
		for i := range src {
			src[i] = float32(i + 2*g.Rank())
			want[i] = float32(i + g.Rank())
		}
		if err := allreduce.Scan(ctx, g, dst, src, reduce.Avg); err != nil {
			return err
		}
		if !slices.Equal(dst, want) {
			return fmt.Errorf("wrong result (in place: %t)", inPlace)
		}
	}
	return allreduce.Free(g, x)
}

// TestAllToAllVSourceSizes mixes sources that peers read from a queue entry, from the ring and in place.
func TestAllToAllVSourceSizes(t *testing.T) {
	testenv.Long(t)
	for name, driver := range sorted(drivers()) {
		for _, ranks := range []int{2, 5} {
			t.Run(fmt.Sprintf("%s/P=%d", name, ranks), func(t *testing.T) {
				requireNoErrors(t, runGroup(t, ranks, using(driver()), checkAllToAllVSourceSizes))
			})
		}
	}
}

func checkAllToAllVSourceSizes(ctx context.Context, g *allreduce.Group) error {
	// Each sender goes through these block sizes in turn, starting at a different one.
	sizes := []int{0, 3, 20_000, 400_000, 30_000, 100}
	block := func(round, from, to int) []byte {
		size := sizes[(round+from)%len(sizes)] + to
		tag := byte(32*round + g.Size()*from + to) // unique, because 5 ranks have fewer than 32 pairs
		return bytes.Repeat([]byte{tag}, size)
	}

	for round := range sizes {
		var src, want []byte
		var sendCounts, recvCounts []int
		for peer := range g.Size() {
			out := block(round, g.Rank(), peer)
			src = append(src, out...)
			sendCounts = append(sendCounts, len(out))

			in := block(round, peer, g.Rank())
			want = append(want, in...)
			recvCounts = append(recvCounts, len(in))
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
