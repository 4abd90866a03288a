package reduce

import (
	"encoding/binary"
	"math/big"
	"slices"

	"github.com/ringo-ccl/ringo/mem"
)

// ReferenceReducer returns the specification of Fold.Into for op on elements of type t: one element after the other, as slow as it is
// simple. Errors as Op.Fold. Where Min and Max have the canonical NaN, it is exact to the bit; any other NaN stands for all.
func ReferenceReducer(op Op, t Type) (func(dst []byte, ranks int, xs ...[]byte), error) {
	if _, err := op.lookup(t); err != nil {
		return nil, err
	}
	r := reference{op, t, op.Accumulator(t)}
	element := r.integer
	switch {
	case op.code == opNone:
		return r.userDefined, nil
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

// reference is an operation, the elements' type and that of the accumulators.
type reference struct {
	op     Op
	t, acc Type
}

// userDefined has a Go function combine one contribution after the other.
func (r reference) userDefined(dst []byte, _ int, xs ...[]byte) {
	result := slices.Clone(xs[0])
	for _, x := range xs[1:] {
		r.op.variants[r.t][0].Kernel(result, result, x)
	}
	copy(dst, result)
}

// integer computes the element at byte at. An accumulator wraps when it is full.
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

// integerAt is the integer of type t with which b begins.
func integerAt(b []byte, t Type) *big.Int {
	return wrap(new(big.Int).SetBytes(swapBigEndian(slices.Clone(b[:t.Size()]))), t)
}

// swapBigEndian turns bytes of the machine's order into those of a big.Int, or back.
func swapBigEndian(b []byte) []byte {
	if binary.NativeEndian.Uint16([]byte{1, 0}) == 1 {
		slices.Reverse(b)
	}
	return b
}

// unsigned is what an integer of type t that holds x has as bits.
func unsigned(x *big.Int, t Type) *big.Int {
	return new(big.Int).And(x, new(big.Int).Sub(new(big.Int).Lsh(big.NewInt(1), uint(8*t.Size())), big.NewInt(1)))
}

// wrap is what remains of x in an integer of type t.
func wrap(x *big.Int, t Type) *big.Int {
	x = unsigned(x, t)
	signed := slices.Contains([]Type{Int8, Int16, Int32, Int64, Int128}, t)
	if bits := 8 * t.Size(); signed && x.Bit(bits-1) == 1 {
		x.Sub(x, new(big.Int).Lsh(big.NewInt(1), uint(bits)))
	}
	return x
}

// floatReference is reference for floating-point numbers; A has those of the accumulators.
type floatReference[A float] reference

// element computes the element at byte at.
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

// load is the number of type t with which b begins.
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

// store rounds x to type t, once.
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
