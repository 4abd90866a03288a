package reduce

import "math"

// Float16 holds the bits of an IEEE 754 binary16 number: 1 sign bit, 5 exponent bits and 10
// fraction bits.
type Float16 uint16

// NewFloat16 returns f rounded to the nearest Float16, with ties to even. A magnitude that rounds
// above 65504 yields an infinity. A NaN becomes a quiet NaN that keeps the high bits of its
// payload.
func NewFloat16(f float32) Float16 {
	const (
		infinity  = 0x7f800000
		overflow  = 0x477ff000 // 65520, the smallest value that rounds to infinity
		minNormal = 0x38800000 // 2^-14
		half      = 0x3f000000 // 0.5, whose ULP is the smallest binary16 subnormal
		rebias    = (127 - 15) << 23
	)
	bits := math.Float32bits(f)
	sign := Float16(bits >> 16 & 0x8000)
	bits &= 0x7fffffff
	switch {
	case bits > infinity:
		return sign | 0x7e00 | Float16(bits>>13&0x3ff)
	case bits >= overflow:
		return sign | 0x7c00
	case bits < minNormal:
		// Adding 0.5 rounds to a multiple of 2^-24 and leaves the result in the low bits.
		sum := math.Float32frombits(bits) + 0.5
		return sign | Float16(math.Float32bits(sum)-half)
	}
	bits += 0xfff + bits>>13&1 // round to nearest even; a carry increments the exponent
	return sign | Float16((bits-rebias)>>13)
}

// Float32 returns f as a float32. The conversion is exact, except that a NaN is made quiet.
func (f Float16) Float32() float32 {
	const (
		rebias   = (127 - 15) << 23
		smallest = 1.0 / (1 << 24)
	)
	sign := uint32(f&0x8000) << 16
	magnitude := uint32(f & 0x7fff)
	switch {
	case magnitude > 0x7c00:
		return math.Float32frombits(sign | 0x7fc00000 | magnitude<<13)
	case magnitude == 0x7c00:
		return math.Float32frombits(sign | 0x7f800000)
	case magnitude < 0x0400:
		return math.Float32frombits(sign | math.Float32bits(float32(magnitude)*smallest))
	}
	return math.Float32frombits(sign | (magnitude<<13 + rebias))
}
