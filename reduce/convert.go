package reduce

import (
	"fmt"
	"math"

	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/mem"
)

// Convert sets dst[i] = factor·src[i]. The types must be equal, or one must be an accumulator type
// or a wire type of the other (see [Op.Accumulator] and [Op.WireType]).
//
// The product is computed in the wider type, at least float32, and rounded to nearest even. For
// a src of other than floating-point or complex numbers, factor must be 1. Narrowing an integer keeps
// its low bits.
//
// dst and src must hold the same number of elements, at any alignment. An [Int8Block] counts as
// [BlockElements] elements, or fewer if it is the last one. dst and src must not overlap, except that they
// may be identical if the types are equal. Convert panics if the types or lengths do not match.
func Convert(dst []byte, to Type, src []byte, from Type, factor float64) {
	unscaled := factor == 1 || !to.Component().isFloat()
	if to == from && unscaled {
		checkLengths(dst, src, src)
		preempt.Copy(dst, src)
		return
	}

	convert := converterFor(to, from)
	if convert == nil || !lengthsMatch(len(dst), to, len(src), from) {
		//nolint:forbidigo // mismatched operands are a programmer error
		panic(fmt.Sprintf("reduce: cannot convert %d bytes of %v to %d bytes of %v", len(src), from, len(dst), to))
	}
	convert(dst, src, factor)
}

// lengthsMatch reports whether so many bytes of two types hold the same number of values.
func lengthsMatch(dstLen int, to Type, srcLen int, from Type) bool {
	dst := dstLen / to.Size()
	src := srcLen / from.Size()
	switch Int8Block {
	case to:
		return dst == (src+BlockElements-1)/BlockElements
	case from:
		return src == (dst+BlockElements-1)/BlockElements
	}
	return dst == src
}

// converterFor returns the fastest converter between two types, or nil if there is none. Complex
// numbers are converted as twice as many floating-point numbers.
func converterFor(to, from Type) converter {
	if !to.builtin() || !from.builtin() || to.isComplex() != from.isComplex() {
		return nil
	}
	return converters[from.Component()][to.Component()]
}

// converter implements Convert for one pair of types.
type converter func(dst, src []byte, factor float64)

// converters holds the fastest converters, indexed by source and destination type.
var converters = fastestConverters()

func fastestConverters() [numTypes][numTypes]converter {
	var table [numTypes][numTypes]converter
	for from := range Type(numTypes) {
		for to := range Type(numTypes) {
			if candidates := conversions(to, from); len(candidates) > 0 {
				table[from][to] = fastest(candidates)
			}
		}
	}
	return table
}

// conversions returns the converters that this CPU supports for two types, slowest first.
func conversions(to, from Type) []converter {
	generic := genericConversions[from][to]
	if generic == nil {
		return nil
	}
	return append([]converter{generic}, vectorConversions(to, from, generic)...)
}

// genericConversions holds the portable converters, indexed by source and destination type.
var genericConversions = [numTypes][numTypes]converter{
	Int8:   {Int16: convertInt[int16, int8], Int32: convertInt[int32, int8], Int64: convertInt[int64, int8]},
	Uint8:  {Uint16: convertInt[uint16, uint8], Uint32: convertInt[uint32, uint8], Int64: convertInt[int64, uint8]},
	Int16:  {Int8: convertInt[int8, int16], Int32: convertInt[int32, int16], Int64: convertInt[int64, int16]},
	Uint16: {Uint8: convertInt[uint8, uint16], Uint32: convertInt[uint32, uint16], Int64: convertInt[int64, uint16]},
	Int32:  {Int8: convertInt[int8, int32], Int16: convertInt[int16, int32], Int64: convertInt[int64, int32]},
	Uint32: {Uint8: convertInt[uint8, uint32], Uint16: convertInt[uint16, uint32], Int64: convertInt[int64, uint32]},
	Uint64: {Int128: toInt128[uint64]},
	Int64: {
		Int8:   convertInt[int8, int64],
		Uint8:  convertInt[uint8, int64],
		Int16:  convertInt[int16, int64],
		Uint16: convertInt[uint16, int64],
		Int32:  convertInt[int32, int64],
		Uint32: convertInt[uint32, int64],
		Int128: toInt128[int64],
	},
	Int128: {Int64: fromInt128[int64], Uint64: fromInt128[uint64]},
	F16: {
		F16:     elementwise(func(x Float16, factor float64) Float16 { return NewFloat16(x.Float32() * float32(factor)) }),
		Float32: elementwise(func(x Float16, factor float64) float32 { return x.Float32() * float32(factor) }),
		Float64: elementwise(func(x Float16, factor float64) float64 { return float64(x.Float32()) * factor }),

		Int8Block: quantizer(Float16.Float32),
	},
	BF16: {
		BF16:    elementwise(func(x BFloat16, factor float64) BFloat16 { return NewBFloat16(x.Float32() * float32(factor)) }),
		Float32: elementwise(func(x BFloat16, factor float64) float32 { return x.Float32() * float32(factor) }),
		Float64: elementwise(func(x BFloat16, factor float64) float64 { return float64(x.Float32()) * factor }),

		Int8Block: quantizer(BFloat16.Float32),
	},
	Float32: {
		F16:     elementwise(func(x float32, factor float64) Float16 { return NewFloat16(x * float32(factor)) }),
		BF16:    elementwise(func(x float32, factor float64) BFloat16 { return NewBFloat16(x * float32(factor)) }),
		Float32: convertFloat[float32, float32, float32],
		Float64: convertFloat[float64, float32, float64],

		Int8Block: quantizer(unchanged),
	},
	Float64: {
		F16:     elementwise(func(x, factor float64) Float16 { return NewFloat16(roundToOdd(x * factor)) }),
		BF16:    elementwise(func(x, factor float64) BFloat16 { return NewBFloat16(roundToOdd(x * factor)) }),
		Float32: convertFloat[float32, float64, float64],
		Float64: convertFloat[float64, float64, float64],
	},
	Int8Block: {F16: dequantizer(NewFloat16), BF16: dequantizer(NewBFloat16), Float32: dequantizer(unchanged)},
}

// elementwise returns a converter that applies f to each element.
func elementwise[To, From Number](f func(x From, factor float64) To) converter {
	return func(dst, src []byte, factor float64) {
		d := mem.SliceOf[To](dst)
		s := mem.SliceOf[From](src)
		for i := range d {
			d[i] = f(s[i], factor)
		}
	}
}

func convertInt[To, From integer](dst, src []byte, _ float64) {
	d := mem.SliceOf[To](dst)
	s := mem.SliceOf[From](src)[:len(d)]
	for i := range d {
		d[i] = To(s[i])
	}
}

// convertFloat converts between floating-point types, multiplying in the type Wider.
func convertFloat[To, From, Wider float](dst, src []byte, factor float64) {
	d := mem.SliceOf[To](dst)
	s := mem.SliceOf[From](src)[:len(d)]
	for i := range d {
		d[i] = To(Wider(s[i]) * Wider(factor))
	}
}

// roundToOdd converts f to float32. If f is not representable, it returns the neighbor whose last
// bit is 1. Rounding that to a half type gives the same result as rounding f directly, which avoids
// a double-rounding error: the nearest float32 could be exactly halfway between two half-precision
// values when f is not, but such a midpoint is never odd.
func roundToOdd(f float64) float32 {
	nearest := float32(f)
	if float64(nearest) == f || f != f {
		return nearest
	}

	// Find the neighbor that is closer to zero. If it is even, setting its last bit gives the other.
	bits := math.Float32bits(nearest)
	if math.Abs(float64(nearest)) > math.Abs(f) {
		bits--
	}
	return math.Float32frombits(bits | 1)
}
