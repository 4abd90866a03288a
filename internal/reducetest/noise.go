package reducetest

import (
	"bytes"
	"math/rand/v2"
	"sync"

	"github.com/ringo-ccl/ringo/mem"
)

// noise is what Noise copies from: random numbers cost more than what tests do with them.
var noise = sync.OnceValue(func() []float32 {
	random := rand.New(rand.NewPCG(1, 7))
	x := make([]float32, 200_003) // a prime, so that no block of a message looks like another
	for i := range x {
		x[i] = float32(random.NormFloat64()) * float32(uint(1)<<random.UintN(20))
	}
	return x
})

// Noise returns n numbers of a rank, the same ones on every run, for which each order of additions
// gives another sum.
func Noise(rank, n int) []float32 {
	all := noise()
	x := make([]float32, n)
	for i := copy(x, all[rank*10_007%len(all):]); i < n; {
		i += copy(x[i:], all)
	}
	return x
}

// SumOfNoise adds the Noise of all ranks in their order. Callers share the result, and must not write to it.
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

var sums sync.Map // from ranks and n to their sum

// SameBits compares as memory, which is fast also under the race detector.
func SameBits(a, b []float32) bool { return bytes.Equal(mem.Of(a).Bytes(), mem.Of(b).Bytes()) }
