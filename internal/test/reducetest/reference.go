package reducetest

import (
	"encoding/binary"
	"math"
	"math/big"
	"slices"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// ReferenceReducer returns a slow, simple implementation of [reduce.Reducer.Reduce] for op on t,
// which serves as its specification. The two agree bit for bit, except in the sign and payload of
// NaNs from Sum, Prod and Avg. The errors are those of [reduce.Op.Reducer].
func ReferenceReducer(op reduce.Op, t reduce.Type) (func(dst []byte, ranks int, xs ...[]byte), error) {
	pairwise, err := op.Reducer(t)
	if err != nil {
		return nil, err
	}
	if builtin := slices.Contains(reduce.Ops(), op.Base()); !builtin {
		return leftToRight(pairwise), nil
	}

	r := reference{op: op.Base(), typ: t, accumulator: op.Accumulator(t)}
	return r.reduce, nil
}

// leftToRight returns the reducer of a user-defined operator. Given two inputs, pairwise only calls
// the operator.
func leftToRight(pairwise *reduce.Reducer) func(dst []byte, ranks int, xs ...[]byte) {
	return func(dst []byte, _ int, xs ...[]byte) {
		result := slices.Clone(xs[0])
		for _, x := range xs[1:] {
			pairwise.Reduce(result, 0, result, x)
		}
		copy(dst, result)
	}
}

// A reference reduces with a built-in operator, one element at a time.
type reference struct {
	op          reduce.Op // one of reduce.Ops
	typ         reduce.Type
	accumulator reduce.Type
}

// An elementFunc reduces the elements at byte offset off of xs to the start of dst. It divides the
// result by divisor unless that is 0.
type elementFunc func(dst []byte, off, divisor int, xs [][]byte)

func (r reference) reduce(dst []byte, ranks int, xs ...[]byte) {
	divisor := 0
	if r.op == reduce.Avg {
		divisor = ranks // 0 for a partial result
	}
	if len(xs) == 1 && divisor == 0 { // nothing is computed, so even NaNs keep their bits
		copy(dst, xs[0])
		return
	}

	element := r.elementFunc()
	for off := 0; off < len(dst); off += r.typ.Size() {
		element(dst[off:], off, divisor, xs)
	}
}

func (r reference) elementFunc() elementFunc {
	switch r.accumulator {
	case reduce.Complex128:
		return floatReference[float64](r).complexElement
	case reduce.Complex64:
		return floatReference[float32](r).complexElement
	case reduce.Float64:
		return floatReference[float64](r).element
	case reduce.Float32, reduce.F16, reduce.BF16:
		return floatReference[float32](r).element
	}
	return r.integerElement
}

// integerElement is the [elementFunc] of integers and bool. The accumulator wraps on overflow.
func (r reference) integerElement(dst []byte, off, divisor int, xs [][]byte) {
	result := loadInteger(xs[0][off:], r.typ)
	for _, x := range xs[1:] {
		y := loadInteger(x[off:], r.typ)
		switch r.op {
		case reduce.Sum, reduce.Avg:
			result.Add(result, y)
		case reduce.Prod:
			result.Mul(result, y)
		case reduce.Min:
			if y.Cmp(result) < 0 {
				result = y
			}
		case reduce.Max:
			if y.Cmp(result) > 0 {
				result = y
			}
		case reduce.And:
			result.And(result, y)
		case reduce.Or:
			result.Or(result, y)
		case reduce.Xor:
			result.Xor(result, y)
		}
		result = wrap(result, r.accumulator)
	}

	if divisor > 0 {
		result.Quo(result, big.NewInt(int64(divisor))) // truncates
	}
	storeInteger(dst, r.typ, result)
}

// loadInteger decodes the integer of type t at the start of b.
func loadInteger(b []byte, t reduce.Type) *big.Int {
	encoded := slices.Clone(b[:t.Size()])
	swapBigEndian(encoded)
	return wrap(new(big.Int).SetBytes(encoded), t)
}

// storeInteger wraps x to type t and writes it to the start of b.
func storeInteger(b []byte, t reduce.Type, x *big.Int) {
	b = b[:t.Size()]
	unsigned(x, t).FillBytes(b)
	swapBigEndian(b)
}

// swapBigEndian converts b in place between host byte order and big-endian, which big.Int uses.
func swapBigEndian(b []byte) {
	if littleEndian := binary.NativeEndian.Uint16([]byte{1, 0}) == 1; littleEndian {
		slices.Reverse(b)
	}
}

// numValues returns the number of values that the integer type t can represent.
func numValues(t reduce.Type) *big.Int {
	return new(big.Int).Lsh(big.NewInt(1), uint(8*t.Size()))
}

// unsigned returns the two's complement representation of x in the width of t.
func unsigned(x *big.Int, t reduce.Type) *big.Int {
	mask := numValues(t)
	mask.Sub(mask, big.NewInt(1))
	return new(big.Int).And(x, mask)
}

var signedTypes = []reduce.Type{reduce.Int8, reduce.Int16, reduce.Int32, reduce.Int64, reduce.Int128}

// wrap returns x wrapped to the range of t.
func wrap(x *big.Int, t reduce.Type) *big.Int {
	x = unsigned(x, t)
	signBit := 8*t.Size() - 1
	if slices.Contains(signedTypes, t) && x.Bit(signBit) == 1 {
		x.Sub(x, numValues(t))
	}
	return x
}

// floatReference is a reference that computes in the floating-point type A.
type floatReference[A float32 | float64] reference

// element is the [elementFunc] of floating-point numbers.
func (r floatReference[A]) element(dst []byte, off, divisor int, xs [][]byte) {
	result := r.load(xs[0][off:], r.typ)
	for _, x := range xs[1:] {
		y := r.load(x[off:], r.typ)
		switch r.op {
		case reduce.Sum, reduce.Avg:
			result += y
		case reduce.Prod:
			result *= y
		case reduce.Min:
			result = r.canonicalNaN(min(result, y))
		case reduce.Max:
			result = r.canonicalNaN(max(result, y))
		}
		result = r.roundToAccumulator(result)
	}

	if divisor > 0 {
		result /= A(divisor)
	}
	r.store(dst, r.typ, result)
}

// complexElement is the [elementFunc] of complex numbers.
func (r floatReference[A]) complexElement(dst []byte, off, divisor int, xs [][]byte) {
	part := r.typ.Component()
	load := func(x []byte) (re, im A) {
		return r.load(x[off:], part), r.load(x[off+part.Size():], part)
	}

	re, im := load(xs[0])
	for _, x := range xs[1:] {
		c, d := load(x)
		if r.op == reduce.Prod {
			re, im = A(re*c)-A(im*d), A(re*d)+A(im*c) // the conversions prevent FMA
		} else {
			re, im = re+c, im+d
		}
	}

	if divisor > 0 {
		re, im = re/A(divisor), im/A(divisor)
	}
	r.store(dst, part, re)
	r.store(dst[part.Size():], part, im)
}

// canonicalNaN replaces a NaN with the quiet NaN that package reduce documents for Min and Max.
func (floatReference[A]) canonicalNaN(x A) A {
	if math.IsNaN(float64(x)) {
		return A(math.Float32frombits(0x7fc00000))
	}
	return x
}

// roundToAccumulator changes x only if the accumulator is a half type, which A cannot be.
func (r floatReference[A]) roundToAccumulator(x A) A {
	var encoded [8]byte
	r.store(encoded[:], r.accumulator, x)
	return r.load(encoded[:], r.accumulator)
}

// load decodes the number of type t at the start of b.
func (floatReference[A]) load(b []byte, t reduce.Type) A {
	b = b[:t.Size()]
	switch t {
	case reduce.F16:
		return A(mem.SliceOf[reduce.Float16](b)[0].Float32())
	case reduce.BF16:
		return A(mem.SliceOf[reduce.BFloat16](b)[0].Float32())
	case reduce.Float32:
		return A(mem.SliceOf[float32](b)[0])
	}
	return A(mem.SliceOf[float64](b)[0])
}

// store rounds x to type t and writes it to the start of b.
func (floatReference[A]) store(b []byte, t reduce.Type, x A) {
	b = b[:t.Size()]
	switch t {
	case reduce.F16:
		mem.SliceOf[reduce.Float16](b)[0] = reduce.NewFloat16(roundToOdd(float64(x)))
	case reduce.BF16:
		mem.SliceOf[reduce.BFloat16](b)[0] = reduce.NewBFloat16(roundToOdd(float64(x)))
	case reduce.Float32:
		mem.SliceOf[float32](b)[0] = float32(x)
	default:
		mem.SliceOf[float64](b)[0] = float64(x)
	}
}

// roundToOdd converts x to float32. If x is not representable, it returns the neighbor whose last bit
// is 1. Rounding that to a half type gives the same result as rounding x directly.
func roundToOdd(x float64) float32 {
	nearest := float32(x)
	exact := float64(nearest) == x || math.IsNaN(x)
	if exact || math.Float32bits(nearest)&1 == 1 {
		return nearest
	}
	towardX := math.Copysign(math.Inf(1), x-float64(nearest))
	return math.Nextafter32(nearest, float32(towardX))
}
