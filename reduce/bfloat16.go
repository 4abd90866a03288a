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
		// Dropping the low half could leave a zero fraction, which would be an infinity.
		const quietBit = 0x0040
		return BFloat16(bits>>16 | quietBit)
	}

	// The low half is dropped. Adding just under half of its range carries into the high half if
	// the low half is above the midpoint. Adding the last kept bit as well makes a tie carry only
	// if that bit is odd. A carry out of the fraction increments the exponent, up to infinity.
	const belowMidpoint = 0x7fff
	lastKeptBit := bits >> 16 & 1
	return BFloat16((bits + belowMidpoint + lastKeptBit) >> 16)
}

// Float32 returns f as a float32. The conversion is exact.
func (f BFloat16) Float32() float32 { return math.Float32frombits(uint32(f) << 16) }
