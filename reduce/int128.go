package reduce

import (
	"math/bits"

	"github.com/ringo-ccl/ringo/mem"
)

// int128 is an element of type Int128.
type int128 struct {
	low  uint64
	high int64
}

func (x int128) add(y int128) int128 {
	low, carry := bits.Add64(x.low, y.low, 0)
	return int128{low, x.high + y.high + int64(carry)}
}

// div returns x/n truncated toward zero. n must be at least 1.
func (x int128) div(n uint64) int128 {
	high, low := uint64(x.high), x.low
	if x.high < 0 {
		high, low = negate128(high, low)
	}
	q := uint64(0)
	if high == 0 {
		low /= n
	} else {
		q = high / n
		low, _ = bits.Div64(high%n, low, n)
	}
	if x.high < 0 {
		q, low = negate128(q, low)
	}
	return int128{low, int64(q)}
}

func negate128(high, low uint64) (uint64, uint64) {
	low, borrow := bits.Sub64(0, low, 0)
	high, _ = bits.Sub64(0, high, borrow)
	return high, low
}

var sum128 = typedKernel(func(dst, a, b []int128) {
	a, b = a[:len(dst)], b[:len(dst)]
	for i := range dst {
		dst[i] = a[i].add(b[i])
	}
})

func quotient128(x []byte, ranks int) {
	s := mem.SliceOf[int128](x)
	for i := range s {
		s[i] = s[i].div(uint64(ranks))
	}
}

// toInt128 sign-extends or zero-extends 64-bit integers.
func toInt128[T int64 | uint64](dst, src []byte, _ float64) {
	d, s := mem.SliceOf[int128](dst), mem.SliceOf[T](src)
	for i, x := range s[:len(d)] {
		d[i] = int128{low: uint64(x)}
		if x < 0 {
			d[i].high = -1
		}
	}
}

// fromInt128 keeps the low 64 bits of each element.
func fromInt128[T int64 | uint64](dst, src []byte, _ float64) {
	d, s := mem.SliceOf[T](dst), mem.SliceOf[int128](src)
	for i, x := range s[:len(d)] {
		d[i] = T(x.low)
	}
}
