//go:build amd64 && !purego

package reduce

import "golang.org/x/sys/cpu"

// instructionSets is ordered slowest first. Signed and unsigned integers share their sums and
// products, which have the same bits in two's complement.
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
			{F16, Float32}:     multiSumF16AVX2,
			{BF16, Float32}:    multiSumBF16AVX2,
			{Float32, Float32}: multiSumFloat32AVX2,
			{Float32, Float64}: multiSumWideAVX2,
			{Float64, Float64}: multiSumFloat64AVX2,
		},
		converts: map[[2]Type]func(*byte, *byte, int, float32){
			{F16, Float32}:     convertF16ToFloat32AVX2,
			{Float32, F16}:     convertFloat32ToF16AVX2,
			{BF16, Float32}:    convertBF16ToFloat32AVX2,
			{Float32, BF16}:    convertFloat32ToBF16AVX2,
			{Float32, Float32}: convertFloat32ToFloat32AVX2,
		},
		blocks: &blockKernels{
			sum: sumInt8BlockAVX2,
			quantize: [numTypes]func(*byte, *byte, int){
				F16: quantizeF16AVX2, BF16: quantizeBF16AVX2, Float32: quantizeFloat32AVX2,
			},
			dequantize: [numTypes]func(*byte, *byte, int){
				F16: dequantizeF16AVX2, BF16: dequantizeBF16AVX2, Float32: dequantizeFloat32AVX2,
			},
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
			{F16, Float32}:     multiSumF16AVX512,
			{BF16, Float32}:    multiSumBF16AVX512,
			{Float32, Float32}: multiSumFloat32AVX512,
			{Float32, Float64}: multiSumWideAVX512,
			{Float64, Float64}: multiSumFloat64AVX512,
		},
		converts: map[[2]Type]func(*byte, *byte, int, float32){
			{F16, Float32}:     convertF16ToFloat32AVX512,
			{Float32, F16}:     convertFloat32ToF16AVX512,
			{BF16, Float32}:    convertBF16ToFloat32AVX512,
			{Float32, BF16}:    convertFloat32ToBF16AVX512,
			{Float32, Float32}: convertFloat32ToFloat32AVX512,
		},
	},
}
