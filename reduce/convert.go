package reduce

import (
	"fmt"
	"math"

	"github.com/ringo-ccl/ringo/mem"
)

// Convert sets dst[i] = factor·src[i]. The types must be equal, or one must be an accumulator type
// of the other (see [Op.Accumulator]).
//
// The product is computed in the wider type, at least float32, and rounded to nearest even. For
// types other than floating-point and complex numbers, factor must be 1. Narrowing an integer keeps
// its low bits.
//
// dst and src must hold the same number of elements, at any alignment. They must not overlap,
// except that they may be identical if the types are equal. Convert panics if the types or lengths
// do not match.
func Convert(dst []byte, to Type, src []byte, from Type, factor float64) {
	if to == from && (factor == 1 || !to.Component().isFloat()) {
		checkLengths(dst, src, src)
		copy(dst, src)
		return
	}
	convert := converterFor(to, from)
	if convert == nil || len(dst)/to.Size() != len(src)/from.Size() {
		//nolint:forbidigo // mismatched operands are a programmer error
		panic(fmt.Sprintf("reduce: cannot convert %d bytes of %v to %d bytes of %v", len(src), from, len(dst), to))
	}
	convert(dst, src, factor)
}

// converterFor returns the fastest converter between two types, or nil if there is none.
func converterFor(to, from Type) converter {
	if !to.builtin() || !from.builtin() || to.isComplex() != from.isComplex() {
		return nil
	}
	return converters[from.Component()][to.Component()]
}

// converter implements Convert for one pair of types.
type converter func(dst, src []byte, factor float64)

// converters holds the fastest converters, indexed by source and destination type.
var converters = func() (all [numTypes][numTypes]converter) {
	for from := range all {
		for to := range all[from] {
			if c := conversions(Type(to), Type(from)); len(c) > 0 {
				all[from][to] = c[len(c)-1]
			}
		}
	}
	return all
}()

// conversions returns the converters that this CPU supports for two types, slowest first.
func conversions(to, from Type) []converter {
	plain := genericConversions[from][to]
	if plain == nil {
		return nil
	}
	return append([]converter{plain}, vectorConversions(to, from, plain)...)
}

// genericConversions holds the portable converters, indexed by source and destination type.
var genericConversions = [numTypes][numTypes]converter{
	Int8:   {Int64: convertInt[int64, int8]},
	Uint8:  {Int64: convertInt[int64, uint8]},
	Int16:  {Int64: convertInt[int64, int16]},
	Uint16: {Int64: convertInt[int64, uint16]},
	Int32:  {Int64: convertInt[int64, int32]},
	Uint32: {Int64: convertInt[int64, uint32]},
	Uint64: {Int128: toInt128[uint64]},
	Int64: {
		Int8: convertInt[int8, int64], Uint8: convertInt[uint8, int64],
		Int16: convertInt[int16, int64], Uint16: convertInt[uint16, int64],
		Int32: convertInt[int32, int64], Uint32: convertInt[uint32, int64],
		Int128: toInt128[int64],
	},
	Int128: {Int64: fromInt128[int64], Uint64: fromInt128[uint64]},
	F16: {
		F16:     elementwise(func(x Float16, factor float64) Float16 { return NewFloat16(x.Float32() * float32(factor)) }),
		Float32: elementwise(func(x Float16, factor float64) float32 { return x.Float32() * float32(factor) }),
		Float64: elementwise(func(x Float16, factor float64) float64 { return float64(x.Float32()) * factor }),
	},
	BF16: {
		BF16:    elementwise(func(x BFloat16, factor float64) BFloat16 { return NewBFloat16(x.Float32() * float32(factor)) }),
		Float32: elementwise(func(x BFloat16, factor float64) float32 { return x.Float32() * float32(factor) }),
		Float64: elementwise(func(x BFloat16, factor float64) float64 { return float64(x.Float32()) * factor }),
	},
	Float32: {
		F16:     elementwise(func(x float32, factor float64) Float16 { return NewFloat16(x * float32(factor)) }),
		BF16:    elementwise(func(x float32, factor float64) BFloat16 { return NewBFloat16(x * float32(factor)) }),
		Float32: convertFloat[float32, float32, float32],
		Float64: convertFloat[float64, float32, float64],
	},
	Float64: {
		F16:     elementwise(func(x, factor float64) Float16 { return NewFloat16(roundToOdd(x * factor)) }),
		BF16:    elementwise(func(x, factor float64) BFloat16 { return NewBFloat16(roundToOdd(x * factor)) }),
		Float32: convertFloat[float32, float64, float64],
		Float64: convertFloat[float64, float64, float64],
	},
}

// elementwise returns a converter that applies f to each element.
func elementwise[To, From Number](f func(x From, factor float64) To) converter {
	return func(dst, src []byte, factor float64) {
		d, s := mem.SliceOf[To](dst), mem.SliceOf[From](src)
		for i := range d {
			d[i] = f(s[i], factor)
		}
	}
}

func convertInt[To, From integer](dst, src []byte, _ float64) {
	d, s := mem.SliceOf[To](dst), mem.SliceOf[From](src)
	s = s[:len(d)]
	for i := range d {
		d[i] = To(s[i])
	}
}

// convertFloat converts between floating-point types, multiplying in the type Wider.
func convertFloat[To, From, Wider float](dst, src []byte, factor float64) {
	d, s := mem.SliceOf[To](dst), mem.SliceOf[From](src)
	s = s[:len(d)]
	for i := range d {
		d[i] = To(Wider(s[i]) * Wider(factor))
	}
}

// roundToOdd converts f to float32. If f is not representable, it returns the neighbor whose last
// bit is 1. Rounding that to a half type gives the same result as rounding f directly, which avoids
// a double-rounding error.
func roundToOdd(f float64) float32 {
	r := float32(f)
	if float64(r) == f || f != f {
		return r
	}
	bits := math.Float32bits(r)
	if math.Abs(float64(r)) > math.Abs(f) {
		bits--
	}
	return math.Float32frombits(bits | 1)
}
