//go:build !purego

#include "textflag.h"

// Every kernel works on 16 elements at a time, which it widens to float32 in four consecutive vector
// registers. Only Armv8.0 instructions are used. Lengths must be positive.
//
//	R0        destination
//	R1, R2    sources
//	R3        remaining length or end of the destination
//	V0-V3     X, the first operand and the result
//	V4-V7     Y, the second operand
//	V16-V19   scratch
//	V20-V27   used only for blocks; see BLOCK_CONSTANTS
//	V28       the factor or divisor
//	V29-V31   constants
#define X 0
#define Y 4
#define SCALAR 28

// The Go assembler lacks these instructions, so the macros take register numbers. The encodings are
// from the Arm Architecture Reference Manual, section C7.2; go tool objdump decodes them.
#define FADD_4S  0x4e20d400
#define FMUL_4S  0x6e20dc00
#define FDIV_4S  0x6e20fc00
#define FMIN_4S  0x4ea0f400
#define FMAX_4S  0x4e20f400
#define FCMEQ_4S 0x4e20e400
#define UMAX_4S  0x6ea06400
#define UMAXV_4S 0x6eb0a800 // the largest of the lanes
#define SCVTF_4S 0x4e21d800 // int32 to float32
#define FCVTNS_S 0x4e21a800 // float32 to the nearest int32
#define SXTL_8H  0x0f08a400 // int8 to int16
#define SXTL_4S  0x0f10a400 // int16 to int32
#define FCVTL_4S 0x0e217800 // float16 to float32
#define FCVTN_4H 0x0e216800 // float32 to float16
#define SHLL_4S  0x2e613800 // bfloat16 to float32
#define ADDHN_4H 0x0e604000 // high 16 bits of a sum
#define UPPER    0x40000000 // makes the previous six use the upper half of the narrow register
#define LD1_2    0x4cdfa400 // load two registers and advance the pointer
#define LD1_4    0x4cdf2800 // load four

#define INSTR(op, m, n, d) WORD $((op) | (m)<<16 | (n)<<5 | (d))

// WITH_Y computes X = X op Y.
#define WITH_Y(op) \
	INSTR(op, Y, X, X); \
	INSTR(op, Y+1, X+1, X+1); \
	INSTR(op, Y+2, X+2, X+2); \
	INSTR(op, Y+3, X+3, X+3)

// EACH computes v = v op m, where v is X or Y and m is a single register.
#define EACH(op, m, v) \
	INSTR(op, m, v, v); \
	INSTR(op, m, v+1, v+1); \
	INSTR(op, m, v+2, v+2); \
	INSTR(op, m, v+3, v+3)

// WITH_SCALAR computes X = X op V28.
#define WITH_SCALAR(op) EACH(op, SCALAR, X)

// CONSTANTS loads the canonical NaN, the last bit of a widened bfloat16, and just under half of it.
#define CONSTANTS \
	MOVW $0x7fc00000, R9; \
	VDUP R9, V29.S4; \
	MOVW $0x10000, R9; \
	VDUP R9, V30.S4; \
	MOVW $0x7fff, R9; \
	VDUP R9, V31.S4

// CANONICALIZE replaces every NaN in X with the canonical one.
#define CANONICALIZE \
	INSTR(FCMEQ_4S, X, X, 16); \
	INSTR(FCMEQ_4S, X+1, X+1, 17); \
	INSTR(FCMEQ_4S, X+2, X+2, 18); \
	INSTR(FCMEQ_4S, X+3, X+3, 19); \
	VBIF V16.B16, V29.B16, V0.B16; \
	VBIF V17.B16, V29.B16, V1.B16; \
	VBIF V18.B16, V29.B16, V2.B16; \
	VBIF V19.B16, V29.B16, V3.B16

#define SUM     WITH_Y(FADD_4S)
#define PRODUCT WITH_Y(FMUL_4S)
#define MINIMUM WITH_Y(FMIN_4S); CANONICALIZE
#define MAXIMUM WITH_Y(FMAX_4S); CANONICALIZE

// The loads fill v, which is X or Y, from the address in general register r and advance r.
#define LOAD_WIDEN(op, r, v) \
	INSTR(LD1_2, 0, r, 16); \
	INSTR(op, 0, 16, v); \
	INSTR(op|UPPER, 0, 16, v+1); \
	INSTR(op, 0, 17, v+2); \
	INSTR(op|UPPER, 0, 17, v+3)

#define LOAD_F32(r, v)  INSTR(LD1_4, 0, r, v)
#define LOAD_F16(r, v)  LOAD_WIDEN(FCVTL_4S, r, v)
#define LOAD_BF16(r, v) LOAD_WIDEN(SHLL_4S, r, v)

// The stores round X to nearest even, write it to R0 and advance R0.
#define STORE_NARROW(op, m) \
	INSTR(op, m, X, 16); \
	INSTR(op, m, X+2, 17); \
	INSTR(op|UPPER, m, X+1, 16); \
	INSTR(op|UPPER, m, X+3, 17); \
	VST1.P [V16.H8, V17.H8], 32(R0)

#define STORE_F32 VST1.P [V0.S4, V1.S4, V2.S4, V3.S4], 64(R0)
#define STORE_F16 STORE_NARROW(FCVTN_4H, 0)

// STORE_BF16 adds 0x7fff, plus 1 if the upper half is odd, and keeps the upper half. A NaN survives
// only if its low 16 bits are zero, which holds for arithmetic on widened bfloat16 values.
#define STORE_BF16 \
	VCMTST V30.S4, V0.S4, V16.S4; \
	VCMTST V30.S4, V1.S4, V17.S4; \
	VCMTST V30.S4, V2.S4, V18.S4; \
	VCMTST V30.S4, V3.S4, V19.S4; \
	VSUB V16.S4, V0.S4, V0.S4; \
	VSUB V17.S4, V1.S4, V1.S4; \
	VSUB V18.S4, V2.S4, V2.S4; \
	VSUB V19.S4, V3.S4, V3.S4; \
	STORE_NARROW(ADDHN_4H, 31)

// STORE_ANY_BF16 accepts all NaNs.
#define STORE_ANY_BF16 CANONICALIZE; STORE_BF16

// PAIRWISE is the body of a func(dst, a, b *byte, n int).
#define PAIRWISE(load, combine, store) \
	MOVD dst+0(FP), R0; \
	MOVD a+8(FP), R1; \
	MOVD b+16(FP), R2; \
	MOVD n+24(FP), R3; \
	ADD R0, R3; \
	CONSTANTS; \
loop: \
	load(1, X); \
	load(2, Y); \
	combine; \
	store; \
	CMP R3, R0; \
	BLO loop; \
	RET

// QUOTIENT is the body of a func(x *byte, n int, by float32).
#define QUOTIENT(load, store) \
	MOVD x+0(FP), R0; \
	MOVD n+8(FP), R3; \
	FMOVS by+16(FP), F28; \
	VDUP V28.S[0], V28.S4; \
	MOVD R0, R1; \
	ADD R0, R3; \
	CONSTANTS; \
loop: \
	load(1, X); \
	WITH_SCALAR(FDIV_4S); \
	store; \
	CMP R3, R0; \
	BLO loop; \
	RET

// CONVERT is the body of a func(dst, src *byte, n int, factor float32), where n counts elements.
#define CONVERT(load, store) \
	MOVD dst+0(FP), R0; \
	MOVD src+8(FP), R1; \
	MOVD n+16(FP), R3; \
	FMOVS factor+24(FP), F28; \
	VDUP V28.S[0], V28.S4; \
	CONSTANTS; \
loop: \
	load(1, X); \
	WITH_SCALAR(FMUL_4S); \
	store; \
	SUBS $16, R3; \
	BGT loop; \
	RET

// MULTISUM is the body of a sumFunc. R2 is the byte offset and R8 the index of the next operand.
// Each iteration reads all operands before it writes, so dst may alias any of them.
#define MULTISUM(load, store) \
	MOVD dst+0(FP), R4; \
	MOVD xs+8(FP), R5; \
	MOVD count+16(FP), R6; \
	MOVD n+24(FP), R3; \
	MOVD ranks+32(FP), R7; \
	SCVTFS R7, F28; \
	VDUP V28.S[0], V28.S4; \
	MOVD R4, R0; \
	ADD R0, R3; \
	CONSTANTS; \
loop: \
	SUB R4, R0, R2; \
	MOVD (R5), R1; \
	ADD R2, R1; \
	load(1, X); \
	MOVD $1, R8; \
	B next; \
operand: \
	MOVD (R5)(R8<<3), R1; \
	ADD R2, R1; \
	load(1, Y); \
	SUM; \
	ADD $1, R8; \
next: \
	CMP R6, R8; \
	BLT operand; \
	CBZ R7, write; \
	WITH_SCALAR(FDIV_4S); \
write: \
	store; \
	CMP R3, R0; \
	BLO loop; \
	RET

// The kernels for blocks follow the methods of int8Block, which explain the constants. The values of a block
// wait on the stack until the largest is known.
#define LARGEST 20
#define SCALE_A 21
#define SCALE_B 22
#define PER_LEVEL 23

// BLOCK_CONSTANTS loads 1/127 into V23, the mask of a magnitude into V24, 127 into F25 and 2⁻¹⁰⁰ into F26.
#define BLOCK_CONSTANTS \
	MOVW $0x3c010204, R9; \
	VDUP R9, V23.S4; \
	MOVW $0x7fffffff, R9; \
	VDUP R9, V24.S4; \
	MOVW $0x42fe0000, R9; \
	FMOVS R9, F25; \
	MOVW $0x0d800000, R9; \
	FMOVS R9, F26

// LOAD_SCALE fills the vector register scale from the block at r.
#define LOAD_SCALE(r, scale) \
	MOVWU 128(r), R9; \
	VDUP R9, scale.S4

// DECODE fills v with the next 16 values of the block at r, and advances r.
#define DECODE(r, scale, v) \
	VLD1.P 16(r), [V18.B16]; \
	INSTR(SXTL_8H, 0, 18, 16); \
	INSTR(SXTL_8H|UPPER, 0, 18, 17); \
	INSTR(SXTL_4S, 0, 16, v); \
	INSTR(SXTL_4S|UPPER, 0, 16, v+1); \
	INSTR(SXTL_4S, 0, 17, v+2); \
	INSTR(SXTL_4S|UPPER, 0, 17, v+3); \
	EACH(SCVTF_4S, 0, v); \
	EACH(FMUL_4S, PER_LEVEL, v); \
	EACH(FMUL_4S, scale, v)

// ENCODE writes a block to R0 and advances R0. Each of the eight runs of next puts 16 values in X. R4 is the
// start of the values on the stack, R5 a cursor and R6 their end. V27 holds the boost.
#define ENCODE(next) \
	MOVD R4, R5; \
	VEOR V20.B16, V20.B16, V20.B16; \
save: \
	next; \
	VST1.P [V0.S4, V1.S4, V2.S4, V3.S4], 64(R5); \
	VAND V24.B16, V0.B16, V0.B16; \
	VAND V24.B16, V1.B16, V1.B16; \
	VAND V24.B16, V2.B16, V2.B16; \
	VAND V24.B16, V3.B16, V3.B16; \
	INSTR(UMAX_4S, X+1, X, X); \
	INSTR(UMAX_4S, X+3, X+2, X+2); \
	INSTR(UMAX_4S, X+2, X, X); \
	INSTR(UMAX_4S, X, LARGEST, LARGEST); \
	CMP R6, R5; \
	BLO save; \
	INSTR(UMAXV_4S, 0, LARGEST, LARGEST); \
	FMOVS F20, R7; \
	MOVW $0x7f800000, R9; \
	CMPW R9, R7; \
	BLO finite; \
	ADD $128, R0, R5; \
clear: \
	STP.P (ZR, ZR), 16(R0); \
	CMP R5, R0; \
	BLO clear; \
	MOVW $0x7fc00000, R7; \
	B encoded; \
finite: \
	MOVW $0x1f800000, R9; \
	CMPW R9, R7; \
	MOVW $0x5f800000, R9; \
	MOVW $0x3f800000, R10; \
	CSELW LO, R9, R10, R9; \
	VDUP R9, V27.S4; \
	FMULS F27, F20; \
	FMAXS F26, F20; \
	FDIVS F20, F25, F28; \
	VDUP V28.S[0], V28.S4; \
	MOVD R4, R5; \
levels: \
	LOAD_F32(5, X); \
	EACH(FMUL_4S, 27, X); \
	WITH_SCALAR(FMUL_4S); \
	EACH(FCVTNS_S, 0, X); \
	VUZP1 V1.H8, V0.H8, V0.H8; \
	VUZP1 V3.H8, V2.H8, V2.H8; \
	VUZP1 V2.B16, V0.B16, V0.B16; \
	VST1.P [V0.B16], 16(R0); \
	CMP R6, R5; \
	BLO levels; \
encoded: \
	MOVW.P R7, 4(R0)

// QUANTIZE is the body of a func(dst, src *byte, blocks int) with 512 bytes of stack.
#define QUANTIZE(load) \
	MOVD dst+0(FP), R0; \
	MOVD src+8(FP), R1; \
	MOVD blocks+16(FP), R3; \
	MOVD $values-512(SP), R4; \
	ADD $512, R4, R6; \
	BLOCK_CONSTANTS; \
block: \
	ENCODE(load(1, X)); \
	SUBS $1, R3; \
	BGT block; \
	RET

// DEQUANTIZE is the body of a func(dst, src *byte, blocks int).
#define DEQUANTIZE(store) \
	MOVD dst+0(FP), R0; \
	MOVD src+8(FP), R1; \
	MOVD blocks+16(FP), R3; \
	CONSTANTS; \
	BLOCK_CONSTANTS; \
block: \
	LOAD_SCALE(R1, V21); \
	ADD $128, R1, R6; \
loop: \
	DECODE(R1, SCALE_A, X); \
	store; \
	CMP R6, R1; \
	BLO loop; \
	ADD $4, R1; \
	SUBS $1, R3; \
	BGT block; \
	RET

#define NEXT_SUMS DECODE(R1, SCALE_A, X); DECODE(R2, SCALE_B, Y); SUM

TEXT ·sumInt8BlockNEON(SB), NOSPLIT, $512-32
	MOVD dst+0(FP), R0
	MOVD a+8(FP), R1
	MOVD b+16(FP), R2
	MOVD blocks+24(FP), R3
	MOVD $values-512(SP), R4
	ADD  $512, R4, R6
	BLOCK_CONSTANTS

block:
	LOAD_SCALE(R1, V21)
	LOAD_SCALE(R2, V22)
	ENCODE(NEXT_SUMS)
	ADD  $4, R1
	ADD  $4, R2
	SUBS $1, R3
	BGT  block
	RET

TEXT ·quantizeFloat32NEON(SB), NOSPLIT, $512-24
	QUANTIZE(LOAD_F32)

TEXT ·dequantizeFloat32NEON(SB), NOSPLIT, $0-24
	DEQUANTIZE(STORE_F32)

TEXT ·quantizeF16NEON(SB), NOSPLIT, $512-24
	QUANTIZE(LOAD_F16)

TEXT ·dequantizeF16NEON(SB), NOSPLIT, $0-24
	DEQUANTIZE(STORE_F16)

TEXT ·quantizeBF16NEON(SB), NOSPLIT, $512-24
	QUANTIZE(LOAD_BF16)

TEXT ·dequantizeBF16NEON(SB), NOSPLIT, $0-24
	DEQUANTIZE(STORE_BF16)

TEXT ·sumFloat32NEON(SB), NOSPLIT, $0-32
	PAIRWISE(LOAD_F32, SUM, STORE_F32)

TEXT ·prodFloat32NEON(SB), NOSPLIT, $0-32
	PAIRWISE(LOAD_F32, PRODUCT, STORE_F32)

TEXT ·minFloat32NEON(SB), NOSPLIT, $0-32
	PAIRWISE(LOAD_F32, MINIMUM, STORE_F32)

TEXT ·maxFloat32NEON(SB), NOSPLIT, $0-32
	PAIRWISE(LOAD_F32, MAXIMUM, STORE_F32)

TEXT ·quotientFloat32NEON(SB), NOSPLIT, $0-20
	QUOTIENT(LOAD_F32, STORE_F32)

TEXT ·multiSumFloat32NEON(SB), NOSPLIT, $0-40
	MULTISUM(LOAD_F32, STORE_F32)

TEXT ·sumF16NEON(SB), NOSPLIT, $0-32
	PAIRWISE(LOAD_F16, SUM, STORE_F16)

TEXT ·prodF16NEON(SB), NOSPLIT, $0-32
	PAIRWISE(LOAD_F16, PRODUCT, STORE_F16)

TEXT ·minF16NEON(SB), NOSPLIT, $0-32
	PAIRWISE(LOAD_F16, MINIMUM, STORE_F16)

TEXT ·maxF16NEON(SB), NOSPLIT, $0-32
	PAIRWISE(LOAD_F16, MAXIMUM, STORE_F16)

TEXT ·quotientF16NEON(SB), NOSPLIT, $0-20
	QUOTIENT(LOAD_F16, STORE_F16)

TEXT ·multiSumF16NEON(SB), NOSPLIT, $0-40
	MULTISUM(LOAD_F16, STORE_F16)

TEXT ·sumBF16NEON(SB), NOSPLIT, $0-32
	PAIRWISE(LOAD_BF16, SUM, STORE_BF16)

TEXT ·prodBF16NEON(SB), NOSPLIT, $0-32
	PAIRWISE(LOAD_BF16, PRODUCT, STORE_BF16)

TEXT ·minBF16NEON(SB), NOSPLIT, $0-32
	PAIRWISE(LOAD_BF16, MINIMUM, STORE_BF16)

TEXT ·maxBF16NEON(SB), NOSPLIT, $0-32
	PAIRWISE(LOAD_BF16, MAXIMUM, STORE_BF16)

TEXT ·quotientBF16NEON(SB), NOSPLIT, $0-20
	QUOTIENT(LOAD_BF16, STORE_BF16)

TEXT ·multiSumBF16NEON(SB), NOSPLIT, $0-40
	MULTISUM(LOAD_BF16, STORE_BF16)

TEXT ·convertF16ToFloat32NEON(SB), NOSPLIT, $0-28
	CONVERT(LOAD_F16, STORE_F32)

TEXT ·convertBF16ToFloat32NEON(SB), NOSPLIT, $0-28
	CONVERT(LOAD_BF16, STORE_F32)

TEXT ·convertFloat32ToF16NEON(SB), NOSPLIT, $0-28
	CONVERT(LOAD_F32, STORE_F16)

TEXT ·convertFloat32ToBF16NEON(SB), NOSPLIT, $0-28
	CONVERT(LOAD_F32, STORE_ANY_BF16)

TEXT ·convertFloat32ToFloat32NEON(SB), NOSPLIT, $0-28
	CONVERT(LOAD_F32, STORE_F32)
