package reduce

import (
	"fmt"
	"math"

	"github.com/ringo-ccl/ringo/mem"
)

// Convert sets dst[i] = factor·src[i], where one of the types is an Accumulator of the other, or both are the same. The product is
// computed in the wider type, and at least in float32, and then rounded once to nearest even. Integers take no factor but 1; of a
// wide one the lower bits remain. dst and src have the same number of elements, at any alignment. dst may be src if the types are
// the same; else they do not overlap.
func Convert(dst []byte, to Type, src []byte, from Type, factor float64) {
	if to == from && (factor == 1 || !to.isFloat()) {
		checkLengths(dst, src, src)
		copy(dst, src)
		return
	}
	if !to.valid() || !from.valid() || converters[from][to] == nil || len(dst)/to.Size() != len(src)/from.Size() {
		panic(fmt.Sprintf("reduce: conversion of %d bytes of %v to %d of %v", len(src), from, len(dst), to))
	}
	converters[from][to](dst, src, factor)
}

// converter is Convert for two types.
type converter func(dst, src []byte, factor float64)

// converters has what conversions returns last.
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

// conversions returns the implementations for two types that this processor can run, slowest first.
func conversions(to, from Type) []converter {
	plain := genericConversions[from][to]
	if plain == nil {
		return nil
	}
	return append([]converter{plain}, vectorConversions(to, from, plain)...)
}

// genericConversions are in plain Go, by the type that they take and the one that they make.
var genericConversions = [numTypes][numTypes]converter{
	Int8:   {Int64: convertInt[int64, int8]},
	Uint8:  {Int64: convertInt[int64, uint8]},
	Int16:  {Int64: convertInt[int64, int16]},
	Uint16: {Int64: convertInt[int64, uint16]},
	Int32:  {Int64: convertInt[int64, int32]},
	Uint32: {Int64: convertInt[int64, uint32]},
	Uint64: {Int128: toInt128[uint64]},
	Int64: {
		Int8: convertInt[int8, int64], Uint8: convertInt[uint8, int64], Int16: convertInt[int16, int64], Uint16: convertInt[uint16, int64],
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

// elementwise makes a converter of a function for one element.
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

// convertFloat multiplies in the type Wider.
func convertFloat[To, From, Wider float](dst, src []byte, factor float64) {
	d, s := mem.SliceOf[To](dst), mem.SliceOf[From](src)
	s = s[:len(d)]
	for i := range d {
		d[i] = To(Wider(s[i]) * Wider(factor))
	}
}

// roundToOdd rounds to float32 such that a half type gets what one rounding alone would give it: a value that float32 does not have
// becomes the neighbour whose last bit is 1, which lies on the same side of all values and midpoints of the half type.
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
