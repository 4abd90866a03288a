package reduce

import (
	"math"

	"github.com/ringo-ccl/ringo/mem"
)

type integer interface {
	int8 | uint8 | int16 | uint16 | int32 | uint32 | int64 | uint64
}

type float interface{ float32 | float64 }

// genericKernel returns the portable kernel of o for t. o must be defined for t, and must be opProd
// if t is complex.
func genericKernel(o opcode, t Type) kernel {
	if o.isBitwise() {
		return bitwiseKernel(o)
	}

	switch t {
	case Int8:
		return integerKernel[int8](o)
	case Uint8:
		return integerKernel[uint8](o)
	case Int16:
		return integerKernel[int16](o)
	case Uint16:
		return integerKernel[uint16](o)
	case Int32:
		return integerKernel[int32](o)
	case Uint32:
		return integerKernel[uint32](o)
	case Int64:
		return integerKernel[int64](o)
	case Uint64:
		return integerKernel[uint64](o)
	case F16:
		return float16Kernel(o)
	case BF16:
		return bfloat16Kernel(o)
	case Float32:
		return floatKernel[float32](o)
	case Float64:
		return floatKernel[float64](o)
	case Complex64:
		return typedKernel(multiplyComplex[float32])
	case Complex128:
		return typedKernel(multiplyComplex[float64])
	case Int8Block:
		return sumBlocks
	}
	return sum128
}

// typedKernel adapts a loop over typed slices to a kernel. The loops reslice a and b to len(dst) so that the
// compiler can eliminate bounds checks.
//
// typedKernel must not be inlined, because the compiler would then no longer inline the calls within the
// closure that it returns.
//
//go:noinline
func typedKernel[T any](loop func(dst, a, b []T)) kernel {
	return func(dst, a, b []byte) {
		checkLengths(dst, a, b)
		loop(mem.SliceOf[T](dst), mem.SliceOf[T](a), mem.SliceOf[T](b))
	}
}

func integerKernel[T integer](o opcode) kernel {
	loops := [numOpcodes]func(dst, a, b []T){
		opSum:  add[T],
		opProd: multiply[T],
		opMin: func(dst, a, b []T) {
			a, b = a[:len(dst)], b[:len(dst)]
			for i := range dst {
				dst[i] = min(a[i], b[i])
			}
		},
		opMax: func(dst, a, b []T) {
			a, b = a[:len(dst)], b[:len(dst)]
			for i := range dst {
				dst[i] = max(a[i], b[i])
			}
		},
	}
	return typedKernel(loops[o])
}

// floatKernel relies on Go's min and max, which propagate NaNs and order -0 below +0.
func floatKernel[T float](o opcode) kernel {
	loops := [numOpcodes]func(dst, a, b []T){
		opSum:  add[T],
		opProd: multiply[T],
		opMin: func(dst, a, b []T) {
			a, b = a[:len(dst)], b[:len(dst)]
			for i := range dst {
				dst[i] = canonicalNaN(min(a[i], b[i]))
			}
		},
		opMax: func(dst, a, b []T) {
			a, b = a[:len(dst)], b[:len(dst)]
			for i := range dst {
				dst[i] = canonicalNaN(max(a[i], b[i]))
			}
		},
	}
	return typedKernel(loops[o])
}

func float16Kernel(o opcode) kernel {
	step := scalarOps[o]
	return typedKernel(func(dst, a, b []Float16) {
		a, b = a[:len(dst)], b[:len(dst)]
		for i := range dst {
			dst[i] = NewFloat16(step(a[i].Float32(), b[i].Float32()))
		}
	})
}

func bfloat16Kernel(o opcode) kernel {
	step := scalarOps[o]
	return typedKernel(func(dst, a, b []BFloat16) {
		a, b = a[:len(dst)], b[:len(dst)]
		for i := range dst {
			dst[i] = NewBFloat16(step(a[i].Float32(), b[i].Float32()))
		}
	})
}

// scalarOps holds the operations on half-precision values that have been widened to float32.
var scalarOps = [numOpcodes]func(x, y float32) float32{
	opSum:  func(x, y float32) float32 { return x + y },
	opProd: func(x, y float32) float32 { return x * y },
	opMin:  func(x, y float32) float32 { return canonicalNaN(min(x, y)) },
	opMax:  func(x, y float32) float32 { return canonicalNaN(max(x, y)) },
}

func add[T integer | float](dst, a, b []T) {
	a, b = a[:len(dst)], b[:len(dst)]
	for i := range dst {
		dst[i] = a[i] + b[i]
	}
}

func multiply[T integer | float](dst, a, b []T) {
	a, b = a[:len(dst)], b[:len(dst)]
	for i := range dst {
		dst[i] = a[i] * b[i]
	}
}

// complexOf has the memory layout of a complex number with parts of type T.
type complexOf[T float] struct{ re, im T }

// multiplyComplex multiplies complex numbers with the same rounding on every CPU. The conversions
// are required: they stop the compiler from using fused multiply-add (FMA) instructions.
func multiplyComplex[T float](dst, a, b []complexOf[T]) {
	a, b = a[:len(dst)], b[:len(dst)]
	for i := range dst {
		x, y := a[i], b[i]
		dst[i] = complexOf[T]{
			re: T(x.re*y.re) - T(x.im*y.im),
			im: T(x.re*y.im) + T(x.im*y.re),
		}
	}
}

// canonicalNaN returns the canonical quiet NaN if x is a NaN, and x otherwise. Widening the float32
// NaN gives the canonical float64 NaN.
func canonicalNaN[T float](x T) T {
	if x != x {
		return T(math.Float32frombits(f32QuietNaN))
	}
	return x
}

// bitwiseKernel returns the kernel for opAnd, opOr or opXor. It processes eight bytes at a time,
// regardless of the element type, and then any remaining bytes.
func bitwiseKernel(o opcode) kernel {
	wordLoop := bitwiseLoop[uint64](o)
	byteLoop := bitwiseLoop[uint8](o)
	return func(dst, a, b []byte) {
		checkLengths(dst, a, b)
		wordLoop(mem.SliceOf[uint64](dst), mem.SliceOf[uint64](a), mem.SliceOf[uint64](b))
		done := len(dst) &^ 7 // SliceOf ignores a partial last word
		byteLoop(dst[done:], a[done:], b[done:])
	}
}

func bitwiseLoop[T uint8 | uint64](o opcode) func(dst, a, b []T) {
	switch o {
	case opAnd:
		return func(dst, a, b []T) {
			a, b = a[:len(dst)], b[:len(dst)]
			for i := range dst {
				dst[i] = a[i] & b[i]
			}
		}
	case opOr:
		return func(dst, a, b []T) {
			a, b = a[:len(dst)], b[:len(dst)]
			for i := range dst {
				dst[i] = a[i] | b[i]
			}
		}
	}
	return func(dst, a, b []T) {
		a, b = a[:len(dst)], b[:len(dst)]
		for i := range dst {
			dst[i] = a[i] ^ b[i]
		}
	}
}
