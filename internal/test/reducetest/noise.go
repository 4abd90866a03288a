package reducetest

import (
	"bytes"
	"math/rand/v2"
	"sync"

	"github.com/ringo-ccl/ringo/mem"
)

// noise is the table that Noise copies from. Generating random numbers on each call would dominate
// the tests' run time.
var noise = sync.OnceValue(func() []float32 {
	random := rand.New(rand.NewPCG(1, 7))
	x := make([]float32, 200_003) // prime, so that chunks of a message differ
	for i := range x {
		value := float32(random.NormFloat64())
		scale := float32(uint(1) << random.UintN(20))
		x[i] = value * scale
	}
	return x
})

// Noise returns n deterministic pseudorandom values for a rank. Their magnitudes vary so widely
// that a sum across ranks depends on the reduction order.
func Noise(rank, n int) []float32 {
	// Each rank starts at a different place in the table and wraps around at its end.
	const rankStride = 10_007
	table := noise()
	start := rank * rankStride % len(table)

	x := make([]float32, n)
	filled := copy(x, table[start:])
	for filled < n {
		filled += copy(x[filled:], table)
	}
	return x
}

// SumOfNoise returns the sum of all ranks' Noise, in rank order. The result is cached and must not
// be modified.
func SumOfNoise(ranks, n int) []float32 {
	// The cache holds functions, so that ranks that ask at the same time share one computation.
	compute := sync.OnceValue(func() []float32 { return sumOfNoise(ranks, n) })
	cached, _ := sums.LoadOrStore([2]int{ranks, n}, compute)
	return cached.(func() []float32)()
}

var sums sync.Map // cache of SumOfNoise, keyed by ranks and n

func sumOfNoise(ranks, n int) []float32 {
	sum := Noise(0, n)
	for rank := 1; rank < ranks; rank++ {
		for i, v := range Noise(rank, n) {
			sum[i] += v
		}
	}
	return sum
}

// SameBits reports whether a and b are bitwise equal. It is fast even under the race detector.
func SameBits(a, b []float32) bool { return bytes.Equal(mem.Of(a).Bytes(), mem.Of(b).Bytes()) }
