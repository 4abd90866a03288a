package versus

import (
	"math"
	"math/rand/v2"
	"slices"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

// sizeBounds delimits the ranges from which [DrawSizes] draws, in bytes.
var sizeBounds = []float64{32, 1 << 10, 32 << 10, 512 << 10, 8 << 20}

// DrawSizes returns one size from each of four ranges between 32 B and 8 MiB, uniformly on a logarithmic
// scale and in multiples of 4 bytes. Fixed sizes would reward a library that is tuned for them. The result
// depends only on the arguments, so a part of a comparison can be repeated on its own.
func DrawSizes(seed uint64, operation string) []int {
	stream := slices.Index(workload.Operations(), operation)
	random := rand.New(rand.NewPCG(seed, uint64(stream)))

	var sizes []int
	for i, low := range sizeBounds[:len(sizeBounds)-1] {
		high := sizeBounds[i+1]
		size := int(low * math.Pow(high/low, random.Float64()))
		sizes = append(sizes, size-size%4)
	}
	return sizes
}
