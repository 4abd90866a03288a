package reduce_test

import (
	"math"
	"testing"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// The masks that both 16-bit formats share.
const (
	halfSign      = 0x8000
	halfMagnitude = 0x7fff
)

// halfFormat describes a 16-bit floating-point format and the conversions under test.
type halfFormat struct {
	name         string
	fractionBits int
	bias         int
	infinity     uint16 // bits of +Inf; larger magnitudes are NaNs
	quiet        uint16 // the bit that makes a NaN quiet
	convert      func(float32) uint16
	widen        func(uint16) float32
}

var halfFormats = []halfFormat{
	{
		name:         "float16",
		fractionBits: 10,
		bias:         15,
		infinity:     0x7c00,
		quiet:        0x0200,
		convert:      func(f float32) uint16 { return uint16(reduce.NewFloat16(f)) },
		widen:        func(b uint16) float32 { return reduce.Float16(b).Float32() },
	},
	{
		name:         "bfloat16",
		fractionBits: 7,
		bias:         127,
		infinity:     0x7f80,
		quiet:        0x0040,
		convert:      func(f float32) uint16 { return uint16(reduce.NewBFloat16(f)) },
		widen:        func(b uint16) float32 { return reduce.BFloat16(b).Float32() },
	},
}

// decode computes the value of bits from the definition of the format. It treats infinity as the
// next power of two after the largest finite value, as rounding does.
func (h halfFormat) decode(bits uint16) float64 {
	leadingOne := 1 << h.fractionBits
	exponent := int(bits&halfMagnitude) >> h.fractionBits
	significand := int(bits) & (leadingOne - 1)
	if exponent > 0 {
		significand += leadingOne
	} else {
		exponent = 1 // subnormals have the scale of the smallest normal number
	}

	value := math.Ldexp(float64(significand), exponent-h.bias-h.fractionBits)
	if bits&halfSign != 0 {
		return -value
	}
	return value
}

// round returns the value nearest to x, with ties to even, using binary search.
func (h halfFormat) round(x float64) uint16 {
	sign := uint16(0)
	if math.Signbit(x) {
		x = -x
		sign = halfSign
	}

	// Find the adjacent values with low <= x < high.
	low, high := uint16(0), h.infinity
	if x >= h.decode(high) {
		return sign | high
	}
	for high-low > 1 {
		middle := (low + high) / 2
		if h.decode(middle) <= x {
			low = middle
		} else {
			high = middle
		}
	}

	below := x - h.decode(low)
	above := h.decode(high) - x
	tieGoesUp := above == below && high%2 == 0
	if above < below || tieGoesUp {
		return sign | high
	}
	return sign | low
}

func TestHalfWidensEveryValue(t *testing.T) {
	for _, h := range halfFormats {
		for i := range 1 << 16 {
			h.checkWidening(t, uint16(i))
		}
	}
}

// checkWidening checks the float32 value of bits, and that it converts back to bits.
func (h halfFormat) checkWidening(t *testing.T, bits uint16) {
	got := float64(h.widen(bits))
	wantBack := bits
	switch magnitude := bits & halfMagnitude; {
	case magnitude > h.infinity:
		if !math.IsNaN(got) {
			t.Errorf("%s %#x is %v, want NaN", h.name, bits, got)
		}
		wantBack |= h.quiet
	case magnitude == h.infinity:
		negative := bits&halfSign != 0
		if !math.IsInf(got, 0) || math.Signbit(got) != negative {
			t.Errorf("%s %#x is %v, want infinity", h.name, bits, got)
		}
	case got != h.decode(bits):
		t.Errorf("%s %#x is %v, want %v", h.name, bits, got, h.decode(bits))
	}

	if back := h.convert(h.widen(bits)); back != wantBack {
		t.Errorf("%s %#x is %#x after a round trip", h.name, bits, back)
	}
}

func TestHalfRounding(t *testing.T) {
	testenv.Long(t)
	random := testenv.Rand(t)
	infinity := float32(math.Inf(1))
	for _, h := range halfFormats {
		// Every tie, and the float32 values on both sides of it.
		for bits := range h.infinity {
			middle := float32((h.decode(bits) + h.decode(bits+1)) / 2)
			for _, f := range []float32{middle, math.Nextafter32(middle, 0), math.Nextafter32(middle, infinity)} {
				h.checkRounding(t, f)
				h.checkRounding(t, -f)
			}
		}

		for range 500_000 {
			f := math.Float32frombits(random.Uint32())
			if !isNaN(f) {
				h.checkRounding(t, f)
			}
		}

		// Truncation would turn the smallest payloads into infinities, and rounding would carry out
		// of the largest.
		for _, nan := range []uint32{0x7f800001, 0x7fc00000, 0xff800001, 0xffffffff, 0x7fffffff} {
			got := h.convert(math.Float32frombits(nan))
			quietNaN := got&halfMagnitude > h.infinity && got&h.quiet != 0
			sameSign := got>>15 == uint16(nan>>31)
			if !quietNaN || !sameSign {
				t.Errorf("%s of NaN %#x is %#x", h.name, nan, got)
			}
		}
	}
}

func (h halfFormat) checkRounding(t *testing.T, f float32) {
	got := h.convert(f)
	want := h.round(float64(f))
	if got != want {
		t.Errorf("%s of %v (%#x) is %#x, want %#x", h.name, f, math.Float32bits(f), got, want)
	}
}
