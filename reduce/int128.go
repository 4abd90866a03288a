package reduce

import (
	"math/bits"

	"github.com/ringo-ccl/ringo/mem"
)

// int128 is an element of type Int128. Its value is high·2^64 + low, in two's complement, so high
// holds the sign. It can hold the sum of one 64-bit integer per rank, signed or unsigned.
type int128 struct {
	low  uint64
	high int64
}

func (x int128) add(y int128) int128 {
	low, carry := bits.Add64(x.low, y.low, 0)
	return int128{low: low, high: x.high + y.high + int64(carry)}
}

// div returns x/n truncated toward zero. n must be at least 1.
func (x int128) div(n uint64) int128 {
	// Dividing the magnitude and restoring the sign truncates toward zero.
	high, low := uint64(x.high), x.low
	if x.high < 0 {
		high, low = negate128(high, low)
	}

	if high == 0 {
		low /= n
	} else {
		// Long division with two 64-bit digits. The remainder is less than n, as Div64 requires.
		remainder := high % n
		high /= n
		low, _ = bits.Div64(remainder, low, n)
	}

	if x.high < 0 {
		high, low = negate128(high, low)
	}
	return int128{low: low, high: int64(high)}
}

// negate128 returns the high and low words of 0 - (high·2^64 + low).
func negate128(high, low uint64) (uint64, uint64) {
	low, borrow := bits.Sub64(0, low, 0)
	high, _ = bits.Sub64(0, high, borrow)
	return high, low
}

// sum128 is the only kernel for Int128.
var sum128 = typedKernel(func(dst, a, b []int128) {
	a, b = a[:len(dst)], b[:len(dst)]
	for i := range dst {
		dst[i] = a[i].add(b[i])
	}
})

// quotient128 is the finisher for Int128.
func quotient128(x []byte, ranks int) {
	s := mem.SliceOf[int128](x)
	for i := range s {
		s[i] = s[i].div(uint64(ranks))
	}
}

// toInt128 sign-extends or zero-extends 64-bit integers.
func toInt128[T int64 | uint64](dst, src []byte, _ float64) {
	d := mem.SliceOf[int128](dst)
	s := mem.SliceOf[T](src)
	for i, x := range s[:len(d)] {
		d[i] = int128{low: uint64(x)}
		if x < 0 {
			d[i].high = -1
		}
	}
}

// fromInt128 keeps the low 64 bits of each element. That is exact for an average, which lies
// between its inputs.
func fromInt128[T int64 | uint64](dst, src []byte, _ float64) {
	d := mem.SliceOf[T](dst)
	s := mem.SliceOf[int128](src)
	for i, x := range s[:len(d)] {
		d[i] = T(x.low)
	}
}
