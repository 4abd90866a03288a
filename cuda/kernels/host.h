// Definitions for compiling reduce.cu for the CPU, used only by the fake driver. Each call of a
// kernel function emulates one GPU thread.
#pragma once
#include <cstring>

#define __global__
#define __device__
#define __align__(n) __attribute__((aligned(n)))
#define ADD(a, b) ((a) + (b))
#define MUL(a, b) ((a) * (b))
#define DIV(a, b) ((a) / (b))
#define DADD(a, b) ((a) + (b))
#define DMUL(a, b) ((a) * (b))
#define DDIV(a, b) ((a) / (b))
#define UNROLL
#define ROLLED
#define NOINLINE
#define PARAMETERS(type) const type &

struct dim { unsigned x; };
inline thread_local dim blockIdx, threadIdx, blockDim, gridDim;

// Software conversions for IEEE 754 binary16.
inline float host_half_to_float(unsigned short x) {
	unsigned sign = (x & 0x8000u) << 16, exponent = x >> 10 & 31, fraction = x & 1023, b;
	if (exponent == 0) { // 2^-24 times the fraction, which float32 holds exactly
		float v = fraction * 5.9604644775390625e-8f;
		memcpy(&b, &v, 4);
		b |= sign;
	} else if (exponent == 31) {
		b = sign | 0x7f800000u | fraction << 13;
	} else {
		b = sign | (exponent + 112) << 23 | fraction << 13;
	}
	float v;
	memcpy(&v, &b, 4);
	return v;
}

inline unsigned short host_float_to_half(float v) {
	unsigned b;
	memcpy(&b, &v, 4);
	unsigned short sign = b >> 16 & 0x8000;
	b &= 0x7fffffff;
	if (b > 0x7f800000) return sign | 0x7fff;
	int exponent = (int)(b >> 23) - 112;
	unsigned fraction = (b & 0x7fffff) | 0x800000, drop = 13;
	if (exponent <= 0) { // subnormal: the leading one is part of the fraction
		drop += 1 - exponent;
		exponent = 0;
		if (drop > 25) return sign;
	} else {
		fraction &= 0x7fffff;
	}
	unsigned kept = fraction >> drop, rest = fraction & ((1u << drop) - 1), half = 1u << (drop - 1);
	kept += rest > half || (rest == half && (kept & 1));
	unsigned all = ((unsigned)exponent << 10) + kept; // a carry raises the exponent
	return sign | (all >= 0x7c00 ? 0x7c00 : all);
}
