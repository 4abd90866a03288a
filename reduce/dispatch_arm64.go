//go:build !purego

package reduce

var instructionSets = []*instructionSet{{
	name:      "neon",
	supported: true, // Go requires Advanced SIMD on arm64
	kernels: [numOpcodes][numTypes]asmKernel{
		opSum:  {F16: sumF16NEON, BF16: sumBF16NEON, Float32: sumFloat32NEON},
		opProd: {F16: prodF16NEON, BF16: prodBF16NEON, Float32: prodFloat32NEON},
		opMin:  {F16: minF16NEON, BF16: minBF16NEON, Float32: minFloat32NEON},
		opMax:  {F16: maxF16NEON, BF16: maxBF16NEON, Float32: maxFloat32NEON},
	},
	quotient32: [numTypes]func(*byte, int, float32){
		F16: quotientF16NEON, BF16: quotientBF16NEON, Float32: quotientFloat32NEON,
	},
	sums: map[[2]Type]sumFunc{
		{F16, Float32}:     multiSumF16NEON,
		{BF16, Float32}:    multiSumBF16NEON,
		{Float32, Float32}: multiSumFloat32NEON,
	},
	converts: map[[2]Type]func(*byte, *byte, int, float32){
		{F16, Float32}:     convertF16ToFloat32NEON,
		{Float32, F16}:     convertFloat32ToF16NEON,
		{BF16, Float32}:    convertBF16ToFloat32NEON,
		{Float32, BF16}:    convertFloat32ToBF16NEON,
		{Float32, Float32}: convertFloat32ToFloat32NEON,
	},
	blocks: &blockKernels{
		sum: sumInt8BlockNEON,
		quantize: [numTypes]func(*byte, *byte, int){
			F16: quantizeF16NEON, BF16: quantizeBF16NEON, Float32: quantizeFloat32NEON,
		},
		dequantize: [numTypes]func(*byte, *byte, int){
			F16: dequantizeF16NEON, BF16: dequantizeBF16NEON, Float32: dequantizeFloat32NEON,
		},
	},
}}
