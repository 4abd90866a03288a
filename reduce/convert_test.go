package reduce_test

import (
	"bytes"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestConversions compares the assembly conversions with the portable ones, ignoring NaN payloads.
func TestConversions(t *testing.T) {
	lengths := 300
	if testing.Short() {
		lengths = 70
	}

	random := testenv.Rand(t)
	for from := range reduce.Int128 + 1 {
		for to := range reduce.Int128 + 1 {
			for n := range lengths {
				checkConversions(t, random, to, from, n)
			}
		}
	}
}

// checkConversions converts n random elements with every implementation, if the types have any.
func checkConversions(t *testing.T, random *rand.Rand, to, from reduce.Type, n int) {
	misalignment := random.IntN(2)
	factors := []float64{1, 0.3, math.NaN()}
	factor := factors[random.IntN(len(factors))]
	src := randomBytes(random, misalignment+n*from.Size())[misalignment:]

	guard := bytes.Repeat([]byte{0xa5}, 64)
	want := make([]byte, n*to.Size())
	end := misalignment + len(want)
	for i, convert := range reduce.Conversions(to, from) {
		if portable := i == 0; portable {
			convert(want, src, factor)
			continue
		}

		buffer := append(make([]byte, end), guard...)
		got := buffer[misalignment:end]
		convert(got, src, factor)
		assert.True(t, sameNumbers(to, got, want), "%d elements of %v to %v, factor %v, variant %d", n, from, to, factor, i)
		assert.Equal(t, guard, buffer[end:], "wrote past the end")
	}
}

func randomBytes(random *rand.Rand, n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(random.Uint32())
	}
	return b
}

// TestHalfConversionBoundaries widens every half-precision value and narrows every float32 that is at
// or next to a tie.
func TestHalfConversionBoundaries(t *testing.T) {
	testenv.Long(t)
	halves := make([]uint16, 1<<16)
	for i := range halves {
		halves[i] = uint16(i)
	}

	// Narrowing drops at least 13 bits, so every tie is among the multiples of 2^12.
	singles := make([]uint32, 0, 3<<20)
	for i := range uint32(1 << 20) {
		bits := i << 12
		singles = append(singles, bits-1, bits, bits+1)
	}

	compare := func(to, from reduce.Type, src []byte) {
		all := reduce.Conversions(to, from)
		size := len(src) / from.Size() * to.Size()
		want := make([]byte, size)
		got := make([]byte, size)
		all[0](want, src, 1)
		for i, convert := range all[1:] {
			convert(got, src, 1)
			assert.True(t, sameNumbers(to, got, want), "%v to %v, variant %d", from, to, i+1)
		}
	}
	for _, half := range []reduce.Type{reduce.F16, reduce.BF16} {
		compare(reduce.Float32, half, mem.Of(halves).Bytes())
		compare(half, reduce.Float32, mem.Of(singles).Bytes())
	}
}

// sameNumbers reports whether a and b have the same bits, treating all NaNs as equal.
func sameNumbers(t reduce.Type, a, b []byte) bool {
	if bytes.Equal(a, b) {
		return true
	}
	if t != reduce.F16 && t != reduce.BF16 && t != reduce.Float32 {
		return false // only these types have assembly conversions
	}

	x := make([]float32, len(a)/t.Size())
	y := make([]float32, len(x))
	widen := reduce.Conversions(reduce.Float32, t)[0]
	widen(mem.Of(x).Bytes(), a, 1)
	widen(mem.Of(y).Bytes(), b, 1)

	for i := range x {
		bothNaN := isNaN(x[i]) && isNaN(y[i])
		if math.Float32bits(x[i]) != math.Float32bits(y[i]) && !bothNaN {
			return false
		}
	}
	return true
}

// converted returns the result of reduce.Convert on xs.
func converted[To, From reduce.Number](factor float64, xs ...From) []To {
	dst := make([]To, len(xs))
	reduce.Convert(mem.Of(dst).Bytes(), reduce.TypeOf[To](), mem.Of(xs).Bytes(), reduce.TypeOf[From](), factor)
	return dst
}

// TestRoundsFloat64Once converts values next to the midpoint of two half-precision numbers, for
// which rounding to float32 first would give the wrong result.
func TestRoundsFloat64Once(t *testing.T) {
	for i, typ := range []reduce.Type{reduce.F16, reduce.BF16} {
		h := halfFormats[i]
		var xs []float64
		for bits := range h.infinity {
			middle := (h.decode(bits) + h.decode(bits+1)) / 2
			xs = append(xs, middle, -math.Nextafter(middle, 0), math.Nextafter(middle, math.Inf(1)))
		}

		got := make([]uint16, len(xs))
		reduce.Convert(mem.Of(got).Bytes(), typ, mem.Of(xs).Bytes(), reduce.Float64, 1)
		for i, x := range xs {
			if want := h.round(x); got[i] != want {
				t.Fatalf("%v of %v is %#x, want %#x", typ, x, got[i], want)
			}
		}
	}
}

func TestConvert(t *testing.T) {
	half, bf16 := reduce.NewFloat16, reduce.NewBFloat16
	assert.Equal(t, []float32{1.5, -0x1p-24}, converted[float32](1, half(1.5), half(-0x1p-24)))
	assert.Equal(t, []reduce.Float16{half(3), half(2048)}, converted[reduce.Float16](2, float32(1.5), 1024.5), "ties to even")
	assert.Equal(t, []reduce.BFloat16{bf16(-0.5)}, converted[reduce.BFloat16](0.5, bf16(-1)))

	tenth := 0.1
	assert.Equal(t, []float32{float32(tenth) * 3}, converted[float32](tenth, float32(3)))
	assert.Equal(t, []float64{tenth * 3}, converted[float64](tenth, float32(3)), "the factor keeps float64 precision")

	assert.Equal(t, []int64{-1, 127}, converted[int64](1, int8(-1), 127))
	assert.Equal(t, []int8{-1, -128}, converted[int8](1, int64(-1), 128), "keeps the low bits")
	assert.Equal(t, []bool{true, false}, converted[bool](1, true, false))

	assert.Panics(t, func() { converted[int64](1, float32(1)) }, "float32 to int64")
	assert.Panics(t, func() { reduce.Convert(make([]byte, 8), reduce.Float32, make([]byte, 8), reduce.F16, 1) }, "lengths")
}
