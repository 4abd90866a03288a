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
		x[i] = float32(random.NormFloat64()) * float32(uint(1)<<random.UintN(20))
	}
	return x
})

// Noise returns n deterministic pseudorandom values for a rank. Their magnitudes vary so widely
// that a sum across ranks depends on the reduction order.
func Noise(rank, n int) []float32 {
	all := noise()
	x := make([]float32, n)
	for i := copy(x, all[rank*10_007%len(all):]); i < n; {
		i += copy(x[i:], all)
	}
	return x
}

// SumOfNoise returns the sum of all ranks' Noise, in rank order. The result is cached and must not
// be modified.
func SumOfNoise(ranks, n int) []float32 {
	once, _ := sums.LoadOrStore([2]int{ranks, n}, sync.OnceValue(func() []float32 {
		sum := Noise(0, n)
		for rank := 1; rank < ranks; rank++ {
			for i, v := range Noise(rank, n) {
				sum[i] += v
			}
		}
		return sum
	}))
	return once.(func() []float32)()
}

var sums sync.Map // cache of SumOfNoise, keyed by ranks and n

// SameBits reports whether a and b are bitwise equal. It is fast even under the race detector.
func SameBits(a, b []float32) bool { return bytes.Equal(mem.Of(a).Bytes(), mem.Of(b).Bytes()) }
