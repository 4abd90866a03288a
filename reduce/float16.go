package reduce

import "math"

// Float16 holds the bits of an IEEE 754 binary16 number: 1 sign bit, 5 exponent bits and 10
// fraction bits.
type Float16 uint16

// The conversions move bits between these layouts:
//
//	           sign   exponent           fraction
//	float32    31     30-23, bias 127    22-0
//	float16    15     14-10, bias 15     9-0
//
// In both, the bits without the sign sort like the magnitudes, and the NaNs are above infinity.
const (
	f16Sign      = 0x8000
	f16Magnitude = 0x7fff
	f16Fraction  = 0x03ff
	f16MinNormal = 0x0400
	f16Infinity  = 0x7c00
	f16QuietNaN  = 0x7e00

	f32Magnitude = 0x7fffffff
	f32Infinity  = 0x7f800000
	f32QuietNaN  = 0x7fc00000

	// extraBits is the number of fraction bits that only float32 has.
	extraBits = 23 - 10
	// rebias is the difference of the biases, at the position of float32's exponent.
	rebias = (127 - 15) << 23
)

// NewFloat16 returns f rounded to the nearest Float16, with ties to even. A magnitude that rounds
// above 65504 yields an infinity. A NaN becomes a quiet NaN that keeps the high bits of its
// payload.
func NewFloat16(f float32) Float16 {
	const ( // bits of float32 values
		overflow  = 0x477ff000 // 65520, the smallest value that rounds to infinity
		minNormal = 0x38800000 // 2^-14, the smallest normal Float16
		oneHalf   = 0x3f000000 // 0.5
	)
	bits := math.Float32bits(f)
	sign := Float16(bits >> 16 & f16Sign)
	bits &= f32Magnitude

	switch {
	case bits > f32Infinity:
		return sign | f16QuietNaN | Float16(bits>>extraBits&f16Fraction)
	case bits >= overflow:
		return sign | f16Infinity
	case bits < minNormal:
		// A subnormal Float16 counts multiples of 2^-24, which is also the spacing of float32
		// values between 0.5 and 1. Adding 0.5 therefore makes the CPU do the rounding, and leaves
		// that count in the fraction of the sum.
		sum := math.Float32frombits(bits) + 0.5
		return sign | Float16(math.Float32bits(sum)-oneHalf)
	}

	// Round to nearest even: the extra bits carry into the kept ones if they are above their
	// midpoint, or at it and the last kept bit is odd. A carry out of the fraction increments the
	// exponent.
	const belowMidpoint = 1<<(extraBits-1) - 1
	bits += belowMidpoint + bits>>extraBits&1
	return sign | Float16((bits-rebias)>>extraBits)
}

// Float32 returns f as a float32. The conversion is exact, except that a NaN is made quiet.
func (f Float16) Float32() float32 {
	sign := uint32(f&f16Sign) << 16
	magnitude := uint32(f & f16Magnitude)

	switch {
	case magnitude > f16Infinity:
		return math.Float32frombits(sign | f32QuietNaN | magnitude<<extraBits)
	case magnitude == f16Infinity:
		return math.Float32frombits(sign | f32Infinity)
	case magnitude < f16MinNormal:
		// The magnitude counts multiples of 2^-24. The multiplication is exact and normalizes it.
		return math.Float32frombits(sign | math.Float32bits(float32(magnitude)*0x1p-24))
	}
	return math.Float32frombits(sign | (magnitude<<extraBits + rebias))
}
