package reduce

import (
	"encoding/binary"
	"math/big"
	"slices"

	"github.com/ringo-ccl/ringo/mem"
)

// ReferenceReducer returns a slow, simple implementation of [Reducer.Reduce] for op on t, which
// serves as its specification. The two agree bit for bit, except in the sign and payload of NaNs
// from Sum, Prod and Avg. The errors are those of [Op.Reducer].
func ReferenceReducer(op Op, t Type) (func(dst []byte, ranks int, xs ...[]byte), error) {
	if _, err := op.lookup(t); err != nil {
		return nil, err
	}
	r := reference{op, t, op.Accumulator(t)}
	element := r.integer
	switch {
	case op.code == opNone:
		return r.userDefined, nil
	case r.acc == Complex128:
		element = floatReference[float64](r).complexElement
	case r.acc == Complex64:
		element = floatReference[float32](r).complexElement
	case r.acc == Float64:
		element = floatReference[float64](r).element
	case t.isFloat():
		element = floatReference[float32](r).element
	}
	return func(dst []byte, ranks int, xs ...[]byte) {
		if op.finish[t] == nil {
			ranks = 0
		}
		for off := 0; off < len(dst); off += t.Size() {
			if len(xs) == 1 && ranks == 0 {
				copy(dst[off:off+t.Size()], xs[0][off:])
			} else {
				element(dst[off:], off, ranks, xs)
			}
		}
	}, nil
}

// reference holds the operator, element type and accumulator type of a reference reduction.
type reference struct {
	op     Op
	t, acc Type
}

// userDefined applies a user-defined operator to the inputs from left to right.
func (r reference) userDefined(dst []byte, _ int, xs ...[]byte) {
	result := slices.Clone(xs[0])
	for _, x := range xs[1:] {
		r.op.userVariants[0].Kernel(result, result, x)
	}
	copy(dst, result)
}

// integer reduces the integers at byte offset off. The accumulator wraps on overflow.
func (r reference) integer(dst []byte, off, ranks int, xs [][]byte) {
	result := integerAt(xs[0][off:], r.t)
	for _, x := range xs[1:] {
		y := integerAt(x[off:], r.t)
		switch r.op.code {
		case opSum:
			result.Add(result, y)
		case opProd:
			result.Mul(result, y)
		case opMin:
			result = slices.MinFunc([]*big.Int{result, y}, (*big.Int).Cmp)
		case opMax:
			result = slices.MaxFunc([]*big.Int{result, y}, (*big.Int).Cmp)
		case opAnd:
			result.And(result, y)
		case opOr:
			result.Or(result, y)
		case opXor:
			result.Xor(result, y)
		}
		result = wrap(result, r.acc)
	}
	if ranks > 0 {
		result.Quo(result, big.NewInt(int64(ranks))) // truncates
	}
	copy(dst[:r.t.Size()], swapBigEndian(unsigned(result, r.t).FillBytes(make([]byte, r.t.Size()))))
}

// integerAt decodes the integer of type t at the start of b.
func integerAt(b []byte, t Type) *big.Int {
	return wrap(new(big.Int).SetBytes(swapBigEndian(slices.Clone(b[:t.Size()]))), t)
}

// swapBigEndian converts b in place between host byte order and big-endian, which big.Int uses.
func swapBigEndian(b []byte) []byte {
	if binary.NativeEndian.Uint16([]byte{1, 0}) == 1 {
		slices.Reverse(b)
	}
	return b
}

// unsigned returns the two's complement representation of x in the width of t.
func unsigned(x *big.Int, t Type) *big.Int {
	return new(big.Int).And(x, new(big.Int).Sub(new(big.Int).Lsh(big.NewInt(1), uint(8*t.Size())), big.NewInt(1)))
}

// wrap returns x wrapped to the range of t.
func wrap(x *big.Int, t Type) *big.Int {
	x = unsigned(x, t)
	signed := slices.Contains([]Type{Int8, Int16, Int32, Int64, Int128}, t)
	if bits := 8 * t.Size(); signed && x.Bit(bits-1) == 1 {
		x.Sub(x, new(big.Int).Lsh(big.NewInt(1), uint(bits)))
	}
	return x
}

// floatReference is a reference reduction that computes in the floating-point type A.
type floatReference[A float] reference

// element reduces the floating-point numbers at byte offset off.
func (r floatReference[A]) element(dst []byte, off, ranks int, xs [][]byte) {
	result := r.load(xs[0][off:], r.t)
	for _, x := range xs[1:] {
		y := r.load(x[off:], r.t)
		switch r.op.code {
		case opSum:
			result += y
		case opProd:
			result *= y
		case opMin:
			result = canonicalNaN(min(result, y))
		case opMax:
			result = canonicalNaN(max(result, y))
		}
		var accumulator [8]byte
		r.store(accumulator[:], r.acc, result)
		result = r.load(accumulator[:], r.acc)
	}
	if ranks > 0 {
		result /= A(ranks)
	}
	r.store(dst, r.t, result)
}

// complexElement reduces the complex numbers at byte offset off.
func (r floatReference[A]) complexElement(dst []byte, off, ranks int, xs [][]byte) {
	part := r.t.Component()
	load := func(x []byte) (re, im A) { return r.load(x[off:], part), r.load(x[off+part.Size():], part) }
	re, im := load(xs[0])
	for _, x := range xs[1:] {
		if c, d := load(x); r.op.code == opSum {
			re, im = re+c, im+d
		} else {
			re, im = A(re*c)-A(im*d), A(re*d)+A(im*c) // the conversions prevent FMA
		}
	}
	if ranks > 0 {
		re, im = re/A(ranks), im/A(ranks)
	}
	r.store(dst, part, re)
	r.store(dst[part.Size():], part, im)
}

// load decodes the number of type t at the start of b.
func (floatReference[A]) load(b []byte, t Type) A {
	b = b[:t.Size()]
	switch t {
	case F16:
		return A(mem.SliceOf[Float16](b)[0].Float32())
	case BF16:
		return A(mem.SliceOf[BFloat16](b)[0].Float32())
	case Float32:
		return A(mem.SliceOf[float32](b)[0])
	}
	return A(mem.SliceOf[float64](b)[0])
}

// store rounds x to type t and writes it to the start of b.
func (floatReference[A]) store(b []byte, t Type, x A) {
	b = b[:t.Size()]
	switch t {
	case F16:
		mem.SliceOf[Float16](b)[0] = NewFloat16(roundToOdd(float64(x)))
	case BF16:
		mem.SliceOf[BFloat16](b)[0] = NewBFloat16(roundToOdd(float64(x)))
	case Float32:
		mem.SliceOf[float32](b)[0] = float32(x)
	default:
		mem.SliceOf[float64](b)[0] = float64(x)
	}
}
