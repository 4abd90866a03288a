package reduce

import (
	"math"

	"github.com/ringo-ccl/ringo/mem"
)

type integer interface {
	int8 | uint8 | int16 | uint16 | int32 | uint32 | int64 | uint64
}

type float interface{ float32 | float64 }

// genericKernel returns o on t, for which it is defined, in plain Go.
func genericKernel(o opcode, t Type) Kernel {
	if o >= opAnd {
		return bitwise(o)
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
	}
	return sum128
}

// typedKernel turns a loop over elements into a Kernel. The loops check that a and
// b are as long as dst once more, which frees their bodies of bounds checks.
func typedKernel[T Number | int128](loop func(dst, a, b []T)) Kernel {
	return func(dst, a, b []byte) {
		checkLengths(dst, a, b)
		loop(mem.SliceOf[T](dst), mem.SliceOf[T](a), mem.SliceOf[T](b))
	}
}

func integerKernel[T integer](o opcode) Kernel {
	return typedKernel([numOpcodes]func(dst, a, b []T){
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
	}[o])
}

func floatKernel[T float](o opcode) Kernel {
	return typedKernel([numOpcodes]func(dst, a, b []T){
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
	}[o])
}

func float16Kernel(o opcode) Kernel {
	step := scalarOps[o]
	return typedKernel(func(dst, a, b []Float16) {
		a, b = a[:len(dst)], b[:len(dst)]
		for i := range dst {
			dst[i] = NewFloat16(step(a[i].Float32(), b[i].Float32()))
		}
	})
}

func bfloat16Kernel(o opcode) Kernel {
	step := scalarOps[o]
	return typedKernel(func(dst, a, b []BFloat16) {
		a, b = a[:len(dst)], b[:len(dst)]
		for i := range dst {
			dst[i] = NewBFloat16(step(a[i].Float32(), b[i].Float32()))
		}
	})
}

// scalarOps are the operations on two half numbers widened to float32.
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

// canonicalNaN replaces any NaN by the canonical one. The conversion from float32 to T
// widens it to the same NaN.
func canonicalNaN[T float](x T) T {
	if x != x {
		return T(math.Float32frombits(0x7fc00000))
	}
	return x
}
