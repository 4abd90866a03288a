//go:build amd64 && !purego

package reduce

import "golang.org/x/sys/cpu"

// asmKernel computes dst = a ∘ b over n bytes, a multiple of blockSize.
type asmKernel func(dst, a, b *byte, n int)

// instructionSet holds the assembly kernels for one instruction set.
type instructionSet struct {
	name       string
	supported  bool
	kernels    [numOpcodes][numTypes]asmKernel
	bitwise    [numOpcodes]asmKernel // independent of the element type
	quotient32 [numTypes]func(x *byte, n int, by float32)
	quotient64 [numTypes]func(x *byte, n int, by float64)
	sums       map[[2]Type]sumFunc // Keyed by element type and accumulator type.
	// Keyed by source type and destination type.
	converts map[[2]Type]func(dst, src *byte, n int, factor float32)
}

// instructionSets is ordered slowest first.
var instructionSets = []*instructionSet{
	{
		name:      "avx2",
		supported: cpu.X86.HasAVX2 && cpu.X86.HasF16C,
		kernels: [numOpcodes][numTypes]asmKernel{
			opSum: {
				Int8: sumInt8AVX2, Uint8: sumInt8AVX2,
				Int16: sumInt16AVX2, Uint16: sumInt16AVX2,
				Int32: sumInt32AVX2, Uint32: sumInt32AVX2,
				Int64: sumInt64AVX2, Uint64: sumInt64AVX2,
				F16: sumF16AVX2, BF16: sumBF16AVX2,
				Float32: sumFloat32AVX2, Float64: sumFloat64AVX2,
			},
			opProd: {
				Int16: prodInt16AVX2, Uint16: prodInt16AVX2,
				Int32: prodInt32AVX2, Uint32: prodInt32AVX2,
				F16: prodF16AVX2, BF16: prodBF16AVX2,
				Float32: prodFloat32AVX2, Float64: prodFloat64AVX2,
			},
			opMin: {
				Int8: minInt8AVX2, Uint8: minUint8AVX2,
				Int16: minInt16AVX2, Uint16: minUint16AVX2,
				Int32: minInt32AVX2, Uint32: minUint32AVX2,
				F16: minF16AVX2, BF16: minBF16AVX2,
				Float32: minFloat32AVX2, Float64: minFloat64AVX2,
			},
			opMax: {
				Int8: maxInt8AVX2, Uint8: maxUint8AVX2,
				Int16: maxInt16AVX2, Uint16: maxUint16AVX2,
				Int32: maxInt32AVX2, Uint32: maxUint32AVX2,
				F16: maxF16AVX2, BF16: maxBF16AVX2,
				Float32: maxFloat32AVX2, Float64: maxFloat64AVX2,
			},
		},
		bitwise: [numOpcodes]asmKernel{opAnd: andBitsAVX2, opOr: orBitsAVX2, opXor: xorBitsAVX2},
		quotient32: [numTypes]func(*byte, int, float32){
			F16: quotientF16AVX2, BF16: quotientBF16AVX2, Float32: quotientFloat32AVX2,
		},
		quotient64: [numTypes]func(*byte, int, float64){Float64: quotientFloat64AVX2},
		sums: map[[2]Type]sumFunc{
			{F16, Float32}: multiSumF16AVX2, {BF16, Float32}: multiSumBF16AVX2,
			{Float32, Float32}: multiSumFloat32AVX2, {Float32, Float64}: multiSumWideAVX2,
			{Float64, Float64}: multiSumFloat64AVX2,
		},
		converts: map[[2]Type]func(*byte, *byte, int, float32){
			{F16, Float32}: convertF16ToFloat32AVX2, {Float32, F16}: convertFloat32ToF16AVX2,
			{BF16, Float32}: convertBF16ToFloat32AVX2, {Float32, BF16}: convertFloat32ToBF16AVX2,
			{Float32, Float32}: convertFloat32ToFloat32AVX2,
		},
	},
	{
		name:      "avx512",
		supported: cpu.X86.HasAVX512F && cpu.X86.HasAVX512BW && cpu.X86.HasAVX512VL && cpu.X86.HasAVX512DQ,
		kernels: [numOpcodes][numTypes]asmKernel{
			opSum: {
				Int8: sumInt8AVX512, Uint8: sumInt8AVX512,
				Int16: sumInt16AVX512, Uint16: sumInt16AVX512,
				Int32: sumInt32AVX512, Uint32: sumInt32AVX512,
				Int64: sumInt64AVX512, Uint64: sumInt64AVX512,
				F16: sumF16AVX512, BF16: sumBF16AVX512,
				Float32: sumFloat32AVX512, Float64: sumFloat64AVX512,
			},
			opProd: {
				Int16: prodInt16AVX512, Uint16: prodInt16AVX512,
				Int32: prodInt32AVX512, Uint32: prodInt32AVX512,
				Int64: prodInt64AVX512, Uint64: prodInt64AVX512,
				F16: prodF16AVX512, BF16: prodBF16AVX512,
				Float32: prodFloat32AVX512, Float64: prodFloat64AVX512,
			},
			opMin: {
				Int8: minInt8AVX512, Uint8: minUint8AVX512,
				Int16: minInt16AVX512, Uint16: minUint16AVX512,
				Int32: minInt32AVX512, Uint32: minUint32AVX512,
				Int64: minInt64AVX512, Uint64: minUint64AVX512,
				F16: minF16AVX512, BF16: minBF16AVX512,
				Float32: minFloat32AVX512, Float64: minFloat64AVX512,
			},
			opMax: {
				Int8: maxInt8AVX512, Uint8: maxUint8AVX512,
				Int16: maxInt16AVX512, Uint16: maxUint16AVX512,
				Int32: maxInt32AVX512, Uint32: maxUint32AVX512,
				Int64: maxInt64AVX512, Uint64: maxUint64AVX512,
				F16: maxF16AVX512, BF16: maxBF16AVX512,
				Float32: maxFloat32AVX512, Float64: maxFloat64AVX512,
			},
		},
		bitwise: [numOpcodes]asmKernel{opAnd: andBitsAVX512, opOr: orBitsAVX512, opXor: xorBitsAVX512},
		quotient32: [numTypes]func(*byte, int, float32){
			F16: quotientF16AVX512, BF16: quotientBF16AVX512, Float32: quotientFloat32AVX512,
		},
		quotient64: [numTypes]func(*byte, int, float64){Float64: quotientFloat64AVX512},
		sums: map[[2]Type]sumFunc{
			{F16, Float32}: multiSumF16AVX512, {BF16, Float32}: multiSumBF16AVX512,
			{Float32, Float32}: multiSumFloat32AVX512, {Float32, Float64}: multiSumWideAVX512,
			{Float64, Float64}: multiSumFloat64AVX512,
		},
		converts: map[[2]Type]func(*byte, *byte, int, float32){
			{F16, Float32}: convertF16ToFloat32AVX512, {Float32, F16}: convertFloat32ToF16AVX512,
			{BF16, Float32}: convertBF16ToFloat32AVX512, {Float32, BF16}: convertFloat32ToBF16AVX512,
			{Float32, Float32}: convertFloat32ToFloat32AVX512,
		},
	},
}

// vectorKernels returns the assembly variants of o for t that this CPU supports.
func vectorKernels(o opcode, t Type) (found []Variant) {
	for _, set := range instructionSets {
		k := set.kernels[o][t]
		if o >= opAnd {
			k = set.bitwise[o]
		}
		if k != nil && set.supported {
			found = append(found, Variant{set.name, k.kernel(genericKernel(o, t))})
		}
	}
	return found
}

// kernel returns a Kernel that runs k on whole blocks and tail on the remainder.
func (k asmKernel) kernel(tail Kernel) Kernel {
	return func(dst, a, b []byte) {
		checkLengths(dst, a, b)
		n := len(dst) &^ (blockSize - 1)
		if n > 0 {
			k(&dst[0], &a[0], &b[0], n)
		}
		if n < len(dst) {
			tail(dst[n:], a[n:], b[n:])
		}
	}
}

// vectorQuotients returns the assembly implementations of Avg's final division for t. They call
// tail for a partial last block.
func vectorQuotients(t Type, tail finisher) (found []finisher) {
	for _, set := range instructionSets {
		if set.supported && set.quotient32[t] != nil {
			found = append(found, blockwise(set.quotient32[t], tail))
		}
		if set.supported && set.quotient64[t] != nil {
			found = append(found, blockwise(set.quotient64[t], tail))
		}
	}
	return found
}

func blockwise[T float](f func(x *byte, n int, by T), tail finisher) finisher {
	return func(x []byte, ranks int) {
		n := len(x) &^ (blockSize - 1)
		if n > 0 {
			f(&x[0], n, T(ranks))
		}
		tail(x[n:], ranks)
	}
}

// vectorSums returns the assembly functions that sum inputs of type t in accumulators of type acc.
func vectorSums(t, acc Type) (found []sumFunc) {
	for _, set := range instructionSets {
		if f := set.sums[[2]Type{t, acc}]; f != nil && set.supported {
			found = append(found, f)
		}
	}
	return found
}

// stride is the granularity of the assembly conversions, in elements.
const stride = 32

// vectorConversions returns the assembly implementations of Convert. They call tail for a partial
// last stride.
func vectorConversions(to, from Type, tail converter) (found []converter) {
	for _, set := range instructionSets {
		f := set.converts[[2]Type{from, to}]
		if f == nil || !set.supported {
			continue
		}
		found = append(found, func(dst, src []byte, factor float64) {
			n := len(dst) / to.Size() &^ (stride - 1)
			if n > 0 {
				f(&dst[0], &src[0], n, float32(factor))
			}
			tail(dst[n*to.Size():], src[n*from.Size():], factor)
		})
	}
	return found
}
