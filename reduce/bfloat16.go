package reduce

import "math"

// BFloat16 holds the bits of a bfloat16 number, which are the upper 16 bits of a float32: 1 sign
// bit, 8 exponent bits and 7 fraction bits.
type BFloat16 uint16

// NewBFloat16 returns f rounded to the nearest BFloat16, with ties to even. Overflow yields an
// infinity. A NaN becomes a quiet NaN that keeps the high bits of its payload.
func NewBFloat16(f float32) BFloat16 {
	bits := math.Float32bits(f)
	if f != f {
		return BFloat16(bits>>16 | 0x0040)
	}
	return BFloat16((bits + 0x7fff + bits>>16&1) >> 16)
}

// Float32 returns f as a float32. The conversion is exact.
func (f BFloat16) Float32() float32 { return math.Float32frombits(uint32(f) << 16) }
